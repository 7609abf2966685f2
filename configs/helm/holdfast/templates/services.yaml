{{- range until (include "holdfast.pods" . | int) }}
# The other nodes look for this pod through this service while they have no majority.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ . }}
  labels: {{- include "holdfast.selector" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ . }}
  ports:
    - {name: redis, port: 7000}
    - {name: bus, port: 17000}
---
{{- end }}
# This service provides the pods' own DNS names, and Prometheus uses it. It includes all pods, whether or not they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "holdfast.selector" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: bus, port: 17000}
    - {name: metrics, port: 9000}
---
# The service that clients connect to first.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "holdfast.selector" . | nindent 4 }}
spec:
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    {{- if .Values.replicaSet }}
    # Every member forwards to the master, and answers as a Sentinel.
    - {name: redis, port: 6379}
    - {name: sentinel, port: 26379}
    {{- else }}
    - {name: redis, port: 7000}
    {{- end }}
