{{- include "dolmen.normalize" . -}}
{{- define "dolmen.keep" -}}
annotations:
  helm.sh/resource-policy: keep
  argocd.argoproj.io/sync-options: Prune=false,Delete=false
  kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}
# The cluster record. The members write its data; the manifest has none, so that no apply overwrites it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dolmen.fullname" . }}-cluster
  {{- include "dolmen.metadata" . | nindent 2 }}
  {{- include "dolmen.keep" . | nindent 2 }}
{{- with include "dolmen.peerCA" . }}
---
# The CA of the peer port, also written by the members. Whoever can read it can act as a member.
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  {{- include "dolmen.metadata" $ | nindent 2 }}
  {{- include "dolmen.keep" $ | nindent 2 }}
type: Opaque
{{- end }}
