{{/*
Helm applies one object after the other, so an upgrade that fails at the StatefulSet has already changed the Services. These
checks refuse it while it is rendered. They find nothing without access to the cluster, as in `helm template`.
*/}}

{{/* An object in the release's namespace as JSON; {} if it is missing. Takes the context, an API version, a kind and a name. */}}
{{- define "dolmen.lookup" -}}
{{- lookup (index . 1) (index . 2) (first .).Release.Namespace (last .) | toJson -}}
{{- end }}

{{/* The spec of the installed StatefulSet as JSON, or {}. */}}
{{- define "dolmen.installed" -}}
{{- include "dolmen.lookup" (list . "apps/v1" "StatefulSet" (include "dolmen.fullname" .)) | fromJson | dig "spec" dict | toJson -}}
{{- end }}

{{/* A quantity as a plain number. Kubernetes stores 1.5Gi as 1536Mi. */}}
{{- define "dolmen.quantity" -}}
{{- $units := dict "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit | default 1) | printf "%.3f" -}}
{{- end }}

{{- define "dolmen.bytes" -}}
{{- include "dolmen.quantity" . | float64 | printf "%.0f" -}}
{{- end }}

{{/* The peer URL of pod 0, in this chart or in Bitnami's. Takes the context and a container. */}}
{{- define "dolmen.firstPeerURL" -}}
{{- $url := "" -}}
{{- range (last .).env -}}
{{- if eq .name "ETCD_INITIAL_ADVERTISE_PEER_URLS" }}{{ $url = .value | default "" }}{{ end -}}
{{- end -}}
{{- range (last .).args -}}
{{- if hasPrefix "--statefulset-peer-url=" . }}{{ $url = trimPrefix "--statefulset-peer-url=" . }}{{ end -}}
{{- end -}}
{{- $pod := printf "%s-0" (include "dolmen.fullname" (first .)) -}}
{{- $url | replace "{ordinal}" "0" | replace "$(MY_POD_NAME)" $pod | replace "$(POD_NAMESPACE)" (first .).Release.Namespace -}}
{{- end }}

{{/* One line for each change of the claims. Takes the context and the installed spec. */}}
{{- define "dolmen.claimChanges" -}}
{{- $claims := (last .).volumeClaimTemplates | default list -}}
{{- $old := first $claims | default dict -}}
{{- $new := include "dolmen.claim" (first .) | fromYaml -}}
{{- if or (ne (len $claims) 1) (ne (dig "metadata" "name" "" $old) "data") }}
- The pods must have exactly one claim, named data. Install a new release, and copy the keys.
{{- else }}
{{- range $value, $path := dict "storageClass" "spec.storageClassName" "accessModes" "spec.accessModes" "selector" "spec.selector" "labels" "metadata.labels" "annotations" "metadata.annotations" }}
{{- $keys := split "." $path }}
{{- $was := dig $keys._0 $keys._1 nil $old | toJson }}
{{- $is := dig $keys._0 $keys._1 nil $new | toJson }}
{{- if ne $was $is }}
- persistence.{{ $value }} cannot change from {{ $was }} to {{ $is }}. Keep the installed value.
{{- end }}
{{- end }}
{{- $was := $old.spec.resources.requests.storage }}
{{- $is := $new.spec.resources.requests.storage }}
{{- if ne (include "dolmen.bytes" $was) (include "dolmen.bytes" $is) }}
{{- $name := include "dolmen.fullname" (first .) }}
{{- $kubectl := printf "kubectl -n %s" (first .).Release.Namespace }}
- persistence.size cannot change from {{ $was }} to {{ $is }}. Keep the installed value.
{{- if lt (include "dolmen.bytes" $was | int64) (include "dolmen.bytes" $is | int64) }} Or, once the pods run Dolmen, enlarge the volumes:
    {{ $kubectl }} patch pvc {{ range until (max 1 (last .).replicas | int) }}data-{{ $name }}-{{ . }} {{ end }}-p '{"spec":{"resources":{"requests":{"storage":"{{ $is }}"}}}}'
    {{ $kubectl }} delete statefulset {{ $name }} --cascade=orphan
  Then upgrade again, with replicas={{ (last .).replicas }}. The pods keep running.
  Unless you scale with that value, clear it in one more upgrade, with --set replicas=null.
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* One line for each change that Kubernetes or the members cannot take. */}}
{{- define "dolmen.forbiddenChanges" -}}
{{- $name := include "dolmen.fullname" . -}}
{{- $old := include "dolmen.installed" . | fromJson -}}
{{- if $old }}
{{- $selector := dict "matchLabels" (include "dolmen.selector" . | fromYaml) | toJson }}
{{- if ne (toJson $old.selector) $selector }}
- The selector cannot change from {{ toJson $old.selector }} to {{ $selector }}. Check nameOverride and selectComponent.
{{- end }}
{{- range $field, $value := dict "serviceName" (print $name "-headless") "podManagementPolicy" "Parallel" }}
{{- if ne (get $old $field) $value }}
- {{ $field }} cannot change from {{ get $old $field }} to {{ $value }}. Install a new release, and copy the keys.
{{- end }}
{{- end }}
{{- include "dolmen.claimChanges" (list . $old) }}
{{- $is := include "dolmen.firstPeerURL" (list . (dict "args" (include "dolmen.args" . | fromYamlArray))) }}
{{- $status := include "dolmen.lookup" (list . "apps/v1" "StatefulSet" $name) | fromJson | dig "status" dict }}
{{- /* With the strategy OnDelete, currentRevision stays behind even when all pods are updated. */}}
{{- $hasOldPods := and (ne (get $status "currentRevision") (get $status "updateRevision")) (lt (int $status.updatedReplicas) (int $old.replicas)) }}
{{- $wait := printf "kubectl -n %s rollout status statefulset %s" .Release.Namespace $name }}
{{- range $old.template.spec.containers }}
{{- $was := include "dolmen.firstPeerURL" (list $ .) }}
{{- if and $was (ne $was $is) }}
- The peer URLs cannot change from {{ $was }} to {{ $is }}. Check tls.peer.insecure and clusterDomain.
{{- end }}
{{- if contains "/etcd/prestop.sh" (toJson .lifecycle) }}
- Each pod would remove its member when it stops. First upgrade Bitnami's chart with removeMemberOnContainerTermination=false.
  Then wait for its pods: {{ $wait }}
{{- else if and $hasOldPods (contains "ETCD_INITIAL_ADVERTISE_PEER_URLS" (toJson .env)) }}
- The last rollout is unfinished, and its older pods may remove their members when they stop. Wait for it: {{ $wait }}
{{- end }}
{{- end }}
{{- else if and .Release.IsUpgrade (not (include "dolmen.isSubchart" .)) }}
{{- range (include "dolmen.lookup" (list . "apps/v1" "StatefulSet" "") | fromJson).items }}
{{- if eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
- The StatefulSet {{ .metadata.name }} would be replaced by {{ $name }}, without its data. Check nameOverride and fullnameOverride.
{{- end }}
{{- end }}
{{- end }}
{{- end }}
