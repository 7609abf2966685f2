{{- /* The start of a job's pod, up to the container's arguments. */}}
{{- define "holdfast.job" -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {fsGroup: 65532}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
containers:
  - name: holdfast
    image: {{ include "holdfast.image" . }}
    securityContext: {{- include "holdfast.security" . | nindent 6 }}
{{- end }}

{{- /* The pod of a job that runs `holdfast cluster` with `.args`. */}}
{{- define "holdfast.tool" -}}
{{- $values := .root.Values -}}
metadata:
  labels: {{- include "holdfast.jobs" .root | nindent 4 }}
spec: {{- include "holdfast.job" .root | nindent 2 }}
      args:
        - cluster
        {{- range .args }}
        - {{ . }}
        {{- end }}
        {{- if $values.tlsSecret }}
        - {{ if $values.tlsAuthority }}--cacert=/tls/{{ $values.tlsAuthority }}{{ else }}--tls{{ end }}
        {{- end }}
      env:
        - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote $values.secret }}, key: password}}}
      {{- if and $values.tlsSecret $values.tlsAuthority }}
      volumeMounts: [{name: tls, mountPath: /tls}]
  volumes:
    - name: tls
      secret:
        secretName: {{ quote $values.tlsSecret }}
        items: [{key: {{ quote $values.tlsAuthority }}, path: {{ quote $values.tlsAuthority }}}]
      {{- end }}
{{- end }}

{{- define "holdfast.settingsCheck" -}}
metadata:
  labels: {{- include "holdfast.jobs" . | nindent 4 }}
  annotations: {{- include "holdfast.settings" . | nindent 4 }}
spec: {{- include "holdfast.job" . | nindent 2 }}
      args: [server, --check, /config/holdfast.conf]
      env: {{- include "holdfast.secrets" . | nindent 8 }}
      {{- with .Values.environmentSecret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
      volumeMounts: {{- include "holdfast.mounts" . | nindent 8 }}
  volumes: {{- include "holdfast.volumes" . | nindent 4 }}
{{- end }}

{{- /* Kubernetes refuses any change to a job, so each name ends with a hash of its pod. */}}
{{- $addresses := include "holdfast.addresses" . | trim | splitList " " }}
{{- if .Release.IsInstall }}
{{- $options := ternary (list) (list (printf "--replicas=%d" (int .Values.replicas))) (ne .Values.replicaSet "") }}
{{- $pod := include "holdfast.tool" (dict "root" . "args" (concat (list "create" "--wait=600") $options $addresses)) }}
{{- $name := printf "%s-create-%s" .Release.Name (sha256sum $pod | trunc 6) }}
{{- /* After a refused upgrade, an uninstall leaves this job behind. A finished job would not run again. */}}
{{- range until 10 }}{{ with lookup "batch/v1" "Job" $.Release.Namespace $name }}
{{- $name = printf "%s-create-%s" $.Release.Name (sha256sum .metadata.uid | trunc 6) }}
{{- end }}{{ end }}
# On volumes that have a cluster it changes nothing. It is no hook: `helm install --wait` would wait for pods that wait for it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
spec:
  backoffLimit: 3
  template: {{- $pod | nindent 4 }}
{{- end }}

{{- /* Before an upgrade: the new settings must be valid, and Kubernetes would restart a pod even while its shard's other copy is down. It
begins with the last pod. To upgrade all the same: helm upgrade --no-hooks */}}
{{- $restart := include "holdfast.tool" (dict "root" . "args" (prepend (reverse $addresses) "check-restart")) }}
{{- range $weight, $check := list (list "settings" 0 (include "holdfast.settingsCheck" .)) (list "restart" 2 $restart) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-check-{{ first $check }}-{{ last $check | sha256sum | trunc 6 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: {{ index $check 1 }}
  ttlSecondsAfterFinished: 3600
  template: {{- last $check | nindent 4 }}
{{- end }}
