{{- include "dolmen.checkParentValues" . }}
{{- with include "dolmen.forbiddenChanges" . }}
{{- fail (print "nothing was changed, because the installed release cannot take this upgrade:" .) }}
{{- end }}
