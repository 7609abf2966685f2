{{- /* The proxy as a sidecar: one entry for the initContainers of an application's pod. A chart that depends on this one can use
`include "holdfast.proxy" .Subcharts.holdfast`. */}}
{{- define "holdfast.proxy" -}}
name: holdfast-proxy
image: {{ include "holdfast.image" . }}
# This makes it a sidecar, which starts before the application, and stops after it.
restartPolicy: Always
args:
  - proxy
  {{- /* The proxy learns of further members from these three, so scaling does not change the application's pods. */}}
  {{- range until 3 }}
  - --member={{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc:17000
  {{- end }}
  - --listen=127.0.0.1:{{ int .Values.proxy.port }}
  - --metrics=0.0.0.0:{{ int .Values.proxy.metricsPort }}
env:
  - {name: HOLDFAST_PROXY_SECRET, valueFrom: {secretKeyRef: {name: {{ required "set proxy.secret" .Values.proxy.secret | quote }}, key: proxy-secret}}}
ports: [{name: proxy-metrics, containerPort: {{ int .Values.proxy.metricsPort }}}]
# No probe asks for /readyz, because an election would then take all pods of the application out of service at once.
startupProbe: {httpGet: {path: /healthz, port: {{ int .Values.proxy.metricsPort }}}, periodSeconds: 1, failureThreshold: 60}
livenessProbe: {httpGet: {path: /healthz, port: {{ int .Values.proxy.metricsPort }}}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
resources: {{ toJson .Values.proxy.resources }}
securityContext: {{- include "holdfast.security" . | nindent 2 }}
{{- end }}

{{- if (.Values.proxy).secret }}
{{- if not .Values.replicaSet }}{{ fail "a sharded cluster has no proxy: leave proxy.secret empty, or set replicaSet" }}{{ end }}
# A patch that adds the proxy to an application's Deployment or StatefulSet (docs/start/kubernetes.md).
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "holdfast.selector" . | nindent 4 }}
data:
  patch: |
    spec:
      template:
        spec:
          initContainers:
            - {{ include "holdfast.proxy" . | indent 14 | trim }}
{{- end }}
