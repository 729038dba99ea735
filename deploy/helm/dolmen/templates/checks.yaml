{{- include "dolmen.normalize" . -}}
{{- include "dolmen.checkParentValues" . }}
{{- include "dolmen.checkAliases" . }}
{{- include "dolmen.checkFlags" . }}
{{- with include "dolmen.forbiddenChanges" . }}
{{- fail (print "nothing was changed, because the installed release cannot take this upgrade:" .) }}
{{- end }}
