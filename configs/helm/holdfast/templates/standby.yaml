{{- with .Values.standby }}{{- if or .from .to }}
{{- $pods := list }}
{{- range until (min 3 (include "holdfast.pods" $ | int) | int) }}
{{- $pods = append $pods (printf "%s-%d.%s:7000" $.Release.Name . (include "holdfast.nodes" $)) }}
{{- end }}
{{- $own := join "," $pods }}
{{- $ownTls := ternary (printf "cacert=/tls/%s" $.Values.tlsAuthority) "tls" (ne $.Values.tlsAuthority "") }}
{{- /* The prefixes of the options for this release, and for the other cluster. */}}
{{- $here := ternary "" "from-" (ne .from "") }}{{- $there := ternary "from-" "" (ne .from "") }}
{{- if and .from .to }}{{ fail "set standby.from in the standby's release, or standby.to in the source's" }}{{ end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $.Release.Name }}-standby
spec:
  replicas: 1
  selector:
    matchLabels: &labels
      {{- include "holdfast.jobs" $ | nindent 6 }}
      app.kubernetes.io/component: standby
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      containers:
        - name: holdfast
          image: {{ include "holdfast.image" $ }}
          args:
            - standby
            - follow
            - --from={{ .from | default $own }}
            - --to={{ .to | default $own }}
            - --from-user={{ .user }}
            - --user={{ .user }}
            {{- if $.Values.tlsSecret }}
            - --{{ $here }}{{ $ownTls }}
            {{- end }}
            {{- if .tlsAuthority }}
            - --{{ $there }}cacert=/other/{{ .tlsAuthority }}
            {{- else if .tls }}
            - --{{ $there }}tls
            {{- end }}
          env:
            - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote .secret }}, key: password}}}
            - {name: HOLDFAST_FROM_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote .secret }}, key: password}}}
          resources: {{ toJson .resources }}
          securityContext: {{- include "holdfast.security" $ | nindent 12 }}
          volumeMounts:
            - {name: other, mountPath: /other}
            {{- if and $.Values.tlsSecret $.Values.tlsAuthority }}
            - {name: tls, mountPath: /tls}
            {{- end }}
      volumes:
        - {name: other, secret: {secretName: {{ quote .secret }}}}
        {{- if and $.Values.tlsSecret $.Values.tlsAuthority }}
        - name: tls
          secret:
            secretName: {{ quote $.Values.tlsSecret }}
            items: [{key: {{ quote $.Values.tlsAuthority }}, path: {{ quote $.Values.tlsAuthority }}}]
        {{- end }}
{{- end }}{{- end }}
