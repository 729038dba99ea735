{{/*
Puts .Values into the form that the templates expect. Helm promises no order of templates, so each includes this first.
*/}}
{{- define "dolmen.normalize" -}}
{{- $values := .Values -}}
{{- include "dolmen.fill" (list $values (include "dolmen.defaults" . | fromYaml)) -}}
{{- if kindIs "invalid" $values.podDisruptionBudget }}{{ $_ := set $values "podDisruptionBudget" (dict "enabled" true) }}{{ end -}}
{{- include "dolmen.toText" (list $values.image "tag") -}}
{{- include "dolmen.toText" (list $values.backup "rpo") -}}
{{- range concat $values.extraEnv $values.tolerations }}{{ include "dolmen.toText" (list . "value") }}{{ end -}}
{{- $maps := list $values.podLabels $values.podAnnotations $values.nodeSelector $values.monitoring.labels -}}
{{- $maps = concat $maps (list $values.persistence.labels $values.persistence.annotations $values.service.annotations $values.serviceAccount.annotations) -}}
{{- range $map := $maps }}{{ range $key, $_ := $map }}{{ include "dolmen.toText" (list $map $key) }}{{ end }}{{ end -}}
{{- end }}

{{/*
Helm drops the default of a value that is left empty, and a template cannot read values.yaml. So these repeat the defaults that
the templates need. An empty `resources`, security context or `networkPolicy.clients` means none, so those are not here.
*/}}
{{- define "dolmen.defaults" -}}
image: {repository: localhost/dolmen/etcd, pullPolicy: IfNotPresent}
clusterDomain: cluster.local
persistence: {size: 8Gi, accessModes: [ReadWriteOnce]}
tls:
  client: {secretName: "", issuerRef: {}}
  peer: {secretName: "", issuerRef: {}, insecure: false}
auth:
  jwt: {key: tls.key, signMethod: RS256, ttl: 10m}
backup: {}
restore: {}
monitoring: {interval: 30s}
networkPolicy: {}
service: {type: ClusterIP, port: 2379}
serviceAccount: {}
affinity: {}
tolerations: []
extraEnv: []
{{- end }}

{{/* Takes two dictionaries, and gives the first what it lacks of the second. `merge` would also replace false and "". */}}
{{- define "dolmen.fill" -}}
{{- $values := first . -}}
{{- range $key, $default := last . -}}
{{- if kindIs "invalid" (index $values $key) -}}
{{- $_ := set $values $key $default -}}
{{- else if kindIs "map" $default -}}
{{- include "dolmen.fill" (list (get $values $key) $default) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Takes a dictionary and a key, and turns a number or boolean there into text. `toString` would give 2e+07 for 20000000. */}}
{{- define "dolmen.toText" -}}
{{- $value := index (first .) (last .) -}}
{{- if not (or (kindIs "invalid" $value) (typeIs "string" $value)) -}}
{{- $_ := set (first .) (last .) (toJson $value) -}}
{{- end -}}
{{- end }}
