# Makes the cluster, once. On volumes that have one it changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-create
  annotations:
    helm.sh/hook: post-install
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      containers:
        - name: create
          image: {{ include "holdfast.image" . }}
          args:
            - cluster
            - create
            - --wait=600
            - --replicas={{ .Values.replicas }}
            {{- range until (include "holdfast.pods" . | int) }}
            - {{ $.Release.Name }}-{{ . }}.{{ include "holdfast.nodes" $ }}:7000
            {{- end }}
          env:
            - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ .Values.secret }}, key: password}}}
          securityContext: {{- include "holdfast.security" . | nindent 12 }}
