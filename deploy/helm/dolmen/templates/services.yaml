{{- include "dolmen.normalize" . -}}
{{- $name := include "dolmen.fullname" . -}}
# For clients: leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "dolmen.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- range $field, $value := pick .Values.service "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{- dict $field $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "dolmen.selector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ .Values.service.port }}, targetPort: client}
---
# Gives each pod its name in DNS, which the members need before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
  {{- include "dolmen.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "dolmen.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
