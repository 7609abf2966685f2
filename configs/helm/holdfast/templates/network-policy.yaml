{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "holdfast.selector" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7000}, {port: 17000}]
      from:
        - podSelector:
            matchLabels: {{- include "holdfast.selector" . | nindent 14 }}
    - ports: [{port: 7000}]
      from:
        - podSelector:
            matchLabels: {{- include "holdfast.jobs" . | nindent 14 }}
    {{- /* A rule with an empty list would allow traffic from everywhere. */}}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: 7000}{{ if $.Values.replicaSet }}, {port: 6379}, {port: 26379}{{ end }}{{ if ($.Values.proxy).secret }}, {port: 17000}{{ end }}]
      from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.metrics }}
    - ports: [{port: 9000}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
