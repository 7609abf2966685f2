{{- /* The first part of a job's pod specification, up to the container's arguments. */}}
{{- define "holdfast.job" -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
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
        {{- with $values.previousSecret }}
        - {name: HOLDFAST_PASSWORD_PREVIOUS, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
        {{- end }}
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

{{- /* Kubernetes rejects any change to a job, so each job's name ends with a hash of its pod specification. */}}
{{- $addresses := include "holdfast.addresses" . | trim | splitList " " }}
{{- if .Release.IsInstall }}
{{- $options := ternary (list) (list (printf "--replicas=%d" (int .Values.replicas))) (ne .Values.replicaSet "") }}
{{- $pod := include "holdfast.tool" (dict "root" . "args" (concat (list "create" "--wait=600") $options $addresses)) }}
{{- $name := printf "%s-create-%s" .Release.Name (sha256sum $pod | trunc 6) }}
{{- /* After a rejected upgrade, an uninstall leaves this job behind. A finished job would not run again, so choose another name. */}}
{{- range until 10 }}{{ with lookup "batch/v1" "Job" $.Release.Namespace $name }}
{{- $name = printf "%s-create-%s" $.Release.Name (sha256sum .metadata.uid | trunc 6) }}
{{- end }}{{ end }}
# This job changes nothing if the volumes already contain a cluster. It is not a hook, because `helm install --wait` would then wait for
# pods that are themselves waiting for this job.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
spec:
  backoffLimit: 3
  template: {{- $pod | nindent 4 }}
{{- end }}

{{- /* These hooks run before an upgrade. They check that the new settings are valid, remove the members that are being scaled away, and check
that a restart is safe, because Kubernetes would restart a pod even while the other copy of its shard is down. Kubernetes begins with the last
pod. To upgrade without these checks: helm upgrade --no-hooks */}}
{{- $hooks := list (list "check-settings" 0 (include "holdfast.settingsCheck" .) "pre-upgrade") }}
{{- $restart := prepend (reverse $addresses) "check-restart" }}
{{- with .Values.recover }}
{{- $survivor := "" }}{{ range $addresses }}{{ if hasPrefix (print $.Values.recover ".") . }}{{ $survivor = . }}{{ end }}{{ end }}
{{- if not (and $survivor $.Values.replicaSet) }}{{ fail (printf "recover must name a pod of a replica set, such as %s-0" $.Release.Name) }}{{ end }}
{{- $restart = concat (list "check-restart" "--for-recovery" $survivor) (without $addresses $survivor) }}
---
# No node runs while `recover` is set. This job fails and is retried until the pod has released its volume.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ . }}-recover
spec:
  template:
    metadata:
      labels: {{- include "holdfast.jobs" $ | nindent 8 }}
    spec: {{- include "holdfast.job" $ | replace "restartPolicy: Never" "restartPolicy: OnFailure" | nindent 6 }}
          args: [cluster, recover, /data/node, --yes, --keep={{ . }}.{{ include "holdfast.nodes" $ }}:7000]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data-{{ . }}}}]
{{- else }}{{ if .Values.replicaSet }}
{{- $shrink := include "holdfast.tool" (dict "root" . "args" (prepend $addresses "shrink")) }}
{{- $hooks = append $hooks (list "shrink" 2 $shrink "pre-upgrade,pre-rollback") }}
{{- end }}{{ end }}
{{- /* Rolling back to a revision that has `recover` set would split a replica set that is complete again, so that rollback is checked. Other
rollbacks must not wait for the cluster to be healthy. */}}
{{- $when := ternary "pre-upgrade" "pre-upgrade,pre-rollback" (empty .Values.recover) }}
{{- $hooks = append $hooks (list "check-restart" 2 (include "holdfast.tool" (dict "root" . "args" $restart)) $when) }}
{{- range $weight, $hook := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ first $hook }}-{{ index $hook 2 | sha256sum | trunc 6 }}
  annotations:
    helm.sh/hook: {{ last $hook }}
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: {{ index $hook 1 }}
  ttlSecondsAfterFinished: 3600
  template: {{- index $hook 2 | nindent 4 }}
{{- end }}
