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

{{- /* The DNS name under which all pods can be found, whether or not they are ready. */}}
{{- define "holdfast.nodes" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* The addresses at which a node looks for the other nodes. Each pod's own service exists before the pod and keeps its address, so a cached
DNS answer is never wrong. A replica set uses the same list at any size, so that scaling does not restart any pod. */}}
{{- define "holdfast.seeds" -}}
{{ range until (ternary 3 (include "holdfast.pods" . | int) (ne .Values.replicaSet "")) }}{{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc {{ end }}
{{- if .Values.replicaSet }}{{ include "holdfast.nodes" . }}{{ end }}
{{- end }}

{{- /* HOST:PORT of each pod, for the jobs. A certificate contains only the pods' own names. */}}
{{- define "holdfast.addresses" -}}
{{ range until (include "holdfast.pods" . | int) -}}
{{ $.Release.Name }}-{{ . }}.{{ ternary (include "holdfast.nodes" $) (printf "%s.svc" $.Release.Namespace) (ne $.Values.tlsSecret "") }}:7000 {{ end }}
{{- end }}

{{- /* What a node's container needs to read its settings. The settings are stored in the pod itself, because a ConfigMap would also
change for the pods that a rolling update has not reached yet. */}}
{{- define "holdfast.settings" -}}
holdfast/conf: | {{- include "holdfast.conf" . | nindent 2 }}
{{- end }}

{{- define "holdfast.secrets" -}}
- {name: HOLDFAST_CLUSTER_SECRET, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: cluster-secret}}}
- {name: HOLDFAST_REQUIREPASS, valueFrom: {secretKeyRef: {name: {{ quote .Values.secret }}, key: password}}}
{{- with .Values.previousSecret }}
- {name: HOLDFAST_CLUSTER_SECRET_PREVIOUS, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: cluster-secret}}}
- {name: HOLDFAST_REQUIREPASS_PREVIOUS, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
{{- end }}
{{- /* The parentheses allow `proxy` to be missing, as it is when --reuse-values upgrades a release from before the proxy. */}}
{{- with (.Values.proxy).secret }}
- {name: HOLDFAST_PROXY_SECRET, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: proxy-secret}}}
{{- end }}
{{- with (.Values.proxy).previousSecret }}
- {name: HOLDFAST_PROXY_SECRET_PREVIOUS, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: proxy-secret}}}
{{- end }}
{{- end }}

{{- define "holdfast.mounts" -}}
- {name: config, mountPath: /config}
{{- if .Values.tlsSecret }}
- {name: tls, mountPath: /tls}
{{- end }}
{{- end }}

{{- define "holdfast.volumes" -}}
- {name: config, downwardAPI: {items: [{path: holdfast.conf, fieldRef: {fieldPath: "metadata.annotations['holdfast/conf']"}}]}}
{{- with .Values.tlsSecret }}
- {name: tls, secret: {secretName: {{ quote . }}}}
{{- end }}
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
# Pods use these seeds to find each other when all of them restart with new addresses. A pod with an empty volume uses them too.
cluster-seeds {{ include "holdfast.seeds" . | trim }}
cluster-auto-join yes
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
