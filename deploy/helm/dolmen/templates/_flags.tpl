{{/*
Refuses values with which a member would not start. These checks know only the form of a value, and accept all that the member
does. The names of flags and of a URL's options depend on the image, so only the member checks those. The same holds
for a value with $(VARIABLE), which Kubernetes replaces when the pod starts.
*/}}
{{- define "dolmen.checkFlags" -}}
{{- $units := "m|(?i:[nuµm]?s|((nano|micro|milli)?second|sec|min|minute|hr|hour|day|week)s?|[hdw])" -}}
{{- $duration := printf `\s*\+?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)\s*(%s)\s*)+)\s*` $units -}}
{{- $literals := dict -}}
{{- range $name, $value := merge (pick .Values.backup "interval" "rpo" "keep" "schedule" "drillSchedule") (pick .Values.restore "to") -}}
{{- if not (contains "$(" (toString $value)) }}{{ $_ := set $literals $name $value }}{{ end -}}
{{- end -}}
{{- with $literals -}}
{{- if and .interval (not (and (regexMatch (printf "^%s$" $duration) .interval) (regexMatch "[1-9]" .interval))) -}}
{{- fail (printf "backup.interval is %q: give a duration above zero, such as 6h or 1d" .interval) -}}
{{- end -}}
{{- if and .rpo (not (regexMatch (printf "^%s$" $duration) .rpo)) -}}
{{- fail (printf "backup.rpo is %q: give a duration such as 10s, or 0" .rpo) -}}
{{- end -}}
{{- $rule := printf `\s*(within\s*=%s|(hourly|daily|weekly|monthly)\s*=\s*\+?[0-9]+|max-bytes\s*=\s*\+?[0-9.][^,=]*)?\s*` $duration -}}
{{- $keepsSome := regexMatch `(within|ly)\s*=[^,]*[1-9]` (toString .keep) -}}
{{- if and .keep (not (and $keepsSome (regexMatch (printf "^%s(,%s)*$" $rule $rule) .keep))) -}}
{{- fail (printf "backup.keep is %q: give rules such as within=48h,hourly=24,daily=14,weekly=8,monthly=12" .keep) -}}
{{- end -}}
{{- range $name, $line := pick . "schedule" "drillSchedule" -}}
{{- if and $line (not (include "dolmen.isCron" $line)) -}}
{{- fail (printf "backup.%s is %q: give five cron fields such as \"30 4 * * *\", or @hourly, @daily, @weekly or @monthly" $name $line) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with $literals.to -}}
{{- $isState := ternary (regexMatch `^rev:\+?0*[1-9][0-9]*\s*$` .) (regexMatch `[0-9]|^latest$|^base:|^(?i:now)$` .) (hasPrefix "rev:" .) -}}
{{- if not $isState }}{{ fail (printf "restore.to is %q: give rev:42, base:ID, or a time such as 2026-12-25T14:03:00Z" .) }}{{ end -}}
{{- end -}}
{{- $variables := list -}}
{{- range include "dolmen.args" . | fromYamlArray -}}
{{- $flag := splitList "=" . | first -}}
{{- if regexMatch `\s` $flag }}{{ fail (printf "extraArgs has %q: write --flag=value, one flag in each item" .) }}{{ end -}}
{{- $variables = append $variables (trimPrefix "--" $flag | replace "-" "_" | upper | print "ETCD_") -}}
{{- end -}}
{{- range .Values.extraEnv -}}
{{- if and .value (has .name $variables) -}}
{{- fail (printf "extraEnv has %s, but the member already gets that setting as a flag: remove one of them" .name) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* "true" if a text has the form of a cron expression, or else nothing. */}}
{{- define "dolmen.isCron" -}}
{{- $line := regexReplaceAll `^CRON_TZ=\S+` (trim .) "" | trim -}}
{{- $fields := regexSplit `\s+` $line -1 -}}
{{- $isValid := regexMatch "^(?i:@(hourly|daily|midnight|weekly|monthly|yearly|annually))$" $line -}}
{{- if eq (len $fields) 5 -}}
{{- $isValid = true -}}
{{- range $at, $highest := list 59 23 31 12 7 -}}
{{- /* The number after a slash is a step. */ -}}
{{- range regexFindAll "[0-9]+" (regexReplaceAll "/[0-9]+" (index $fields $at) "") -1 -}}
{{- if gt (atoi .) $highest }}{{ $isValid = false }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $isValid }}true{{ end -}}
{{- end }}
