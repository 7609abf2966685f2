{{- /* One of two jobs: at the installation it makes the cluster, and before an upgrade it checks it. */}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- if .Release.IsInstall }}
  # On volumes that have a cluster it changes nothing. It is no hook: `helm install --wait` would wait for pods that wait for it.
  name: {{ .Release.Name }}-create
  {{- else }}
  # Kubernetes would restart a pod even while its shard's other copy is down. To upgrade all the same: helm upgrade --no-hooks
  name: {{ .Release.Name }}-check
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
spec:
  backoffLimit: {{ if .Release.IsInstall }}3{{ else }}0{{ end }}
  template:
    metadata:
      labels: {{- include "holdfast.jobs" . | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: holdfast
          image: {{ include "holdfast.image" . }}
          args:
            {{- if .Release.IsInstall }}
            - cluster
            - create
            - --wait=600
            {{- if not .Values.replicaSet }}
            - --replicas={{ .Values.replicas }}
            {{- end }}
            {{- range until (include "holdfast.pods" . | int) }}
            - {{ $.Release.Name }}-{{ . }}.{{ include "holdfast.nodes" $ }}:7000
            {{- end }}
            {{- else }}
            - status
            - --host={{ .Release.Name }}-0.{{ include "holdfast.nodes" . }}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - {{ if .Values.tlsAuthority }}--cacert=/tls/{{ .Values.tlsAuthority }}{{ else }}--tls{{ end }}
            {{- end }}
          env:
            - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: password}}}
          securityContext: {{- include "holdfast.security" . | nindent 12 }}
          {{- if and .Values.tlsSecret .Values.tlsAuthority }}
          volumeMounts: [{name: tls, mountPath: /tls}]
      volumes:
        - name: tls
          secret:
            secretName: {{ quote .Values.tlsSecret }}
            items: [{key: {{ quote .Values.tlsAuthority }}, path: {{ quote .Values.tlsAuthority }}}]
          {{- end }}
