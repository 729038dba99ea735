{{- /* A parent's definition replaces that of its subchart. */}}
{{- define "dolmen.lookup" -}}
{{- get (first .).Values.global.installed (index . 2) | default dict | toJson -}}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  store: {{ tpl .Values.settings . | quote }}
