{{- include "dolmen.normalize" . -}}
{{- if .Values.networkPolicy.enabled -}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "dolmen.selector" . | fromYaml)) -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "dolmen.fullname" . }}
  {{- include "dolmen.metadata" . | nindent 2 }}
spec:
  {{- toYaml $members | nindent 2 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        {{- list $members | toYaml | nindent 8 }}
    {{- range $port, $sources := dict "2379" .Values.networkPolicy.clients "2381" .Values.networkPolicy.metrics }}
    - ports: [{port: {{ $port }}}]
      {{- with $sources }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end }}
