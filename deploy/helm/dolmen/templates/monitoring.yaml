{{- include "dolmen.normalize" . -}}
{{- $name := include "dolmen.fullname" . }}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "dolmen.metadata" . | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "dolmen.selector" . | nindent 6 }}
  endpoints:
    # Only the headless Service has this port.
    - port: metrics
      interval: {{ $monitoring.interval }}
      relabelings:
        # A copy in another namespace gets its own job.
        - {action: replace, targetLabel: job, sourceLabels: [__meta_kubernetes_namespace], replacement: etcd/$1/{{ $name }}}
        # A pod's address changes with every restart.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "dolmen.metadata" . | nindent 2 }}
    {{- with $monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $rules := .Files.Get "files/rules.yaml" }}
  {{- $rules | replace `job=~".*etcd.*"` (printf "job=%q" (include "dolmen.job" .)) | fromYaml | toYaml | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- include "dolmen.metadata" . | nindent 2 }}
    grafana_dashboard: "1"
data:
  dolmen.json: {{ .Files.Get "files/dashboard.json" | mustFromJson | toJson | quote }}
{{- end }}
