{{- if and .Release.IsUpgrade (not .Values.replicaSet) (not .Values.addByHand) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $next := int .spec.replicas }}
{{- if and $next (lt $next (include "holdfast.pods" $ | int)) }}
{{- fail (printf "new pods do not join a sharded cluster by themselves. Upgrade with --set addByHand=true. Then add each new pod, and run `holdfast cluster rebalance` last. For a replica, append --replica-of and the address of its master to this command: kubectl exec %[1]s-0 -- holdfast cluster add %[1]s-%[2]d.%[3]s:7000" $.Release.Name $next (include "holdfast.nodes" $)) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A new pod must share a Secret with every running pod, or they would lock each other out. */}}
{{- range until (ternary (include "holdfast.pods" . | int) 0 .Release.IsUpgrade) }}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $.Release.Name .) }}
{{- $its := list }}
{{- range (first .spec.containers).env }}
{{- if hasPrefix "HOLDFAST_CLUSTER_SECRET" .name }}{{ $its = append $its .valueFrom.secretKeyRef.name }}{{ end }}
{{- end }}
{{- if not (or (has $.Values.secret $its) (has $.Values.previousSecret $its)) }}
{{- fail (printf "pod %s still has the Secret %s: set previousSecret=%[2]s until all pods have restarted" .metadata.name (first $its)) }}
{{- end }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "holdfast.selector" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ if .Values.recover }}0{{ else }}{{ include "holdfast.pods" . }}{{ end }}
  # A node becomes ready only when it reaches a majority of the voters, so pods must not wait for each other to start. Updates still
  # replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.selector" . | nindent 8 }}
      annotations: {{- include "holdfast.settings" . | nindent 8 }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      # Before a master stops, it needs time to hand over to a replica and to take a checkpoint.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if and .Values.replicaSet (not .Values.oneMachine) }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "holdfast.selector" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Machines that do not accept pods, such as those of the control plane, must not count as empty machines.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "holdfast.selector" . | nindent 14 }}
        # This is only a preference, because machines need not have a zone, and a pod must be able to start while a zone is down.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "holdfast.selector" . | nindent 14 }}
      containers:
        - name: holdfast
          image: {{ include "holdfast.image" . }}
          args:
            - server
            - /config/holdfast.conf
            - --cluster-announce-ip
            - $(POD_IP)
            - --cluster-announce-hostname
            - $(POD_NAME).{{ include "holdfast.nodes" . }}
            # Each Kubernetes node is a machine, which can fail as a whole.
            - --cluster-zone
            - $(MACHINE)
            - --availability-zone
            - $(ZONE)
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            # Kubernetes 1.35 copies this label from the machine to the pod. Without the label, the value is empty.
            - {name: ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            {{- include "holdfast.secrets" . | nindent 12 }}
            # For `kubectl exec ... -- holdfast status`.
            - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: password}}}
          {{- with .Values.environmentSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: redis, containerPort: 7000}
            - {name: bus, containerPort: 17000}
            - {name: metrics, containerPort: 9000}
          {{- if .Values.replicaSet }}
            - {name: service, containerPort: 6379}
            - {name: sentinel, containerPort: 26379}
          # Kubernetes needs a short time to stop sending new connections to a terminating pod.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          # A node counts as alive while it loads its data or waits for other nodes, however long that takes.
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          # A replica whose master is alive is ready once it could take over. While most pods are crashing, the probe passes, so that a
          # rolling update can continue and reach the crashing pods.
          readinessProbe: {httpGet: {path: /rollout, port: metrics}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2}
          resources: {{ toJson .Values.resources }}
          securityContext: {{- include "holdfast.security" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "holdfast.mounts" . | nindent 12 }}
      volumes: {{- include "holdfast.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
---
# Evict one pod at a time, and only while all others are ready, so that every shard keeps a copy and the voters keep their majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "holdfast.selector" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
