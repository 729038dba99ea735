{{- include "dolmen.normalize" . -}}
{{- if .Values.podDisruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "dolmen.fullname" . }}
  {{- include "dolmen.metadata" . | nindent 2 }}
spec:
  # Holds at any scale: it keeps the quorum of three or more members, and does not block a drain forever with fewer.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "dolmen.selector" . | nindent 6 }}
{{- end }}
