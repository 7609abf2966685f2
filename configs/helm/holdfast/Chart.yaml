apiVersion: v2
name: holdfast
description: A Redis Cluster whose acknowledged writes survive
version: 1.1.0
appVersion: 1.1.0
kubeVersion: ">= 1.27.0-0"
