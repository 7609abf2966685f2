{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "holdfast.image" -}}
{{- $image := required "set image to where you have pushed holdfast's image" .Values.image -}}
{{- if regexMatch "[:@][^/]*$" $image }}{{ $image }}{{ else }}{{ $image }}:{{ .Chart.AppVersion }}{{ end -}}
{{- end }}

{{- define "holdfast.pods" -}}
{{ if .Values.replicaSet }}{{ int .Values.members }}{{ else }}{{ mul .Values.masters (add1 .Values.replicas) }}{{ end }}
{{- end }}

{{- /* The name under which all pods are found, ready or not. */}}
{{- define "holdfast.nodes" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "holdfast.security" -}}
runAsNonRoot: true
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "holdfast.jobs" -}}
app.kubernetes.io/name: holdfast-job
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "holdfast.conf" -}}
{{ if .Values.tlsSecret }}tls-port{{ else }}port{{ end }} 7000
dir /data/node
metrics-port 9000
metrics-bind * -::*
{{- if .Values.replicaSet }}
replica-set {{ quote .Values.replicaSet }}
service-port 6379
sentinel-port 26379
{{- else }}
cluster-enabled yes
{{- end }}
# When all pods come back with new addresses, they find each other here.
cluster-seeds {{ include "holdfast.nodes" . }}
maxmemory {{ if kindIs "float64" .Values.maxmemory }}{{ int64 .Values.maxmemory }}{{ else }}{{ .Values.maxmemory }}{{ end }}
{{- with .Values.atLeastOnceKeys }}
at-least-once-keys {{ . }}
{{- end }}
{{- if .Values.tlsSecret }}
port 0
tls-auth-clients no
tls-cert-file /tls/tls.crt
tls-key-file /tls/tls.key
cluster-preferred-endpoint-type hostname
{{- end }}
{{ .Values.config }}
{{- end }}
