{{/* The name of the StatefulSet, and the start of all other names. */}}
{{- define "dolmen.fullname" -}}
{{- $name := printf "%s-%s" .Release.Name (.Values.nameOverride | default "dolmen") -}}
{{- if .Values.fullnameOverride -}}
{{- $name = .Values.fullnameOverride -}}
{{- else if and .Values.nameOverride (contains .Values.nameOverride .Release.Name) -}}
{{- $name = .Release.Name -}}
{{- end -}}
{{- /* Kubernetes appends 11 characters for a label of the pods, and otherwise creates none. */ -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- fail (printf "%q cannot name a StatefulSet and its Services: use at most 52 letters, digits and dashes, a letter first. Choose another release name, or set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "dolmen.labels" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default "dolmen" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: etcd
{{- end }}

{{/* A selector cannot change, and that of Bitnami's chart before version 9 has no component. */}}
{{- define "dolmen.selector" -}}
{{- $component := .Values.selectComponent -}}
{{- if kindIs "invalid" $component -}}
{{- $installed := include "dolmen.installed" . | fromJson | dig "selector" "matchLabels" dict -}}
{{- if not $installed -}}
{{- $installed = include "dolmen.lookup" (list . "v1" "Service" (print (include "dolmen.fullname" .) "-headless")) | fromJson | dig "spec" "selector" dict -}}
{{- end -}}
{{- $component = or (empty $installed) (hasKey $installed "app.kubernetes.io/component") -}}
{{- end -}}
{{- include "dolmen.labels" . | trimSuffix (ternary "" "\napp.kubernetes.io/component: etcd" $component) -}}
{{- end }}

{{/* The namespace and the labels of an object. More labels may follow. */}}
{{- define "dolmen.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "dolmen.labels" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/*
Every apply writes this number, and a manifest that drops it resets the StatefulSet to one pod. So that an upgrade does not undo
`kubectl scale`, the default is the present number.
*/}}
{{- define "dolmen.replicas" -}}
{{- if not (kindIs "invalid" .Values.replicas) -}}
{{- int .Values.replicas -}}
{{- else if hasKey .Values "replicaCount" -}}
{{- int .Values.replicaCount -}}
{{- else -}}
{{- include "dolmen.installed" . | fromJson | dig "replicas" 3 | int -}}
{{- end -}}
{{- end }}

{{- define "dolmen.claim" -}}
{{- with .Values.persistence -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
  {{- range $field, $value := pick . "annotations" "labels" }}
  {{- if $value }}
  {{- dict $field $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
spec:
  accessModes: {{ toJson .accessModes }}
  {{- with include "dolmen.storageClass" $ }}
  storageClassName: {{ ternary "" . (eq . "-") | quote }}
  {{- end }}
  {{- with .selector }}
  selector:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  resources:
    requests:
      storage: {{ .size }}
{{- end }}
{{- end }}

{{- define "dolmen.image" -}}
{{- with .Values.image -}}
{{ include "dolmen.repository" $ }}:{{ .tag | default $.Chart.AppVersion }}{{ with .digest }}@{{ . }}{{ end }}
{{- end -}}
{{- end }}

{{/* The Secret with the certificate of a port, or nothing. Takes the context and "client" or "peer". */}}
{{- define "dolmen.tlsSecret" -}}
{{- $root := first . -}}
{{- $tls := get $root.Values.tls (last .) -}}
{{- if $tls.issuerRef -}}
{{ include "dolmen.fullname" $root }}-{{ last . }}-tls
{{- else -}}
{{ $tls.secretName }}
{{- end -}}
{{- end }}

{{/* The Secret of the CA that the members create, or nothing. */}}
{{- define "dolmen.peerCA" -}}
{{- if not (or .Values.tls.peer.insecure (include "dolmen.tlsSecret" (list . "peer"))) -}}
{{ include "dolmen.fullname" . }}-peer-ca
{{- end -}}
{{- end }}

{{/* Takes a list: a repository, and options to add to it. */}}
{{- define "dolmen.withOptions" -}}
{{ first . }}{{ with rest . }}{{ ternary "&" "?" (contains "?" (first $)) }}{{ join "&" . }}{{ end }}
{{- end }}

{{/* The server's command line, which is the same in every pod. */}}
{{- define "dolmen.args" -}}
{{- $name := include "dolmen.fullname" . -}}
{{- $domain := printf "%s-headless.$(POD_NAMESPACE).svc.%s" $name .Values.clusterDomain -}}
{{- $clientTLS := include "dolmen.tlsSecret" (list . "client") -}}
{{- $client := ternary "http" "https" (empty $clientTLS) -}}
{{- $peer := ternary "http" "https" .Values.tls.peer.insecure -}}
- --name=$(POD_NAME)
{{- /* A subdirectory, because the root of a volume belongs to root and may hold lost+found. */}}
- --data-dir=/var/lib/etcd/data
- --listen-client-urls={{ $client }}://0.0.0.0:2379
- --listen-peer-urls={{ $peer }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
- --advertise-client-urls={{ $client }}://$(POD_NAME).{{ $domain }}:2379
- --statefulset=$(POD_NAMESPACE)/{{ $name }}
- --statefulset-peer-url={{ $peer }}://{{ $name }}-{ordinal}.{{ $domain }}:2380
{{- if .Values.tls.peer.insecure }}
- --statefulset-insecure-peers
{{- else if include "dolmen.peerCA" . }}
- --statefulset-peer-ca={{ include "dolmen.peerCA" . }}
{{- else }}
- --peer-cert-file=/etc/dolmen/peer/tls.crt
- --peer-key-file=/etc/dolmen/peer/tls.key
- --peer-trusted-ca-file=/etc/dolmen/peer/ca.crt
- --peer-client-cert-auth
{{- /* A member is known by the wildcard name in its certificate: reverse lookups of pod addresses are unreliable. */}}
- --peer-skip-client-san-verification
- --peer-cert-allowed-hostname={{ $name }}-0.{{ $domain }}
{{- end }}
{{- if $clientTLS }}
- --cert-file=/etc/dolmen/client/tls.crt
- --key-file=/etc/dolmen/client/tls.key
{{- end }}
{{- if .Values.tls.client.requireCertificates }}
- --trusted-ca-file=/etc/dolmen/client/ca.crt
- --client-cert-auth
{{- end }}
{{- if .Values.auth.usersSecret }}
- --initial-users=/etc/dolmen/users
{{- end }}
{{- if .Values.auth.syncUsers }}
- --initial-users-sync
{{- end }}
{{- with .Values.auth.jwt }}
{{- if .secretName }}
- --auth-token=jwt,priv-key=/etc/dolmen/jwt/{{ .key }},sign-method={{ .signMethod }},ttl={{ .ttl }}
{{- end }}
{{- end }}
{{- include "dolmen.backupArgs" . }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{- define "dolmen.backupArgs" -}}
{{- $backup := .Values.backup -}}
{{- $folder := printf "/backups/%s" (include "dolmen.fullname" .) -}}
{{- $locations := compact (list $backup.url (ternary "" $folder (empty $backup.claimName))) -}}
{{- $repositories := list -}}
{{- range $locations -}}
{{- $parts := list . -}}
{{- range $backup.encryptTo }}{{ $parts = append $parts (print "encrypt-to=" .) }}{{ end -}}
{{- $repositories = append $repositories (include "dolmen.withOptions" $parts) -}}
{{- end -}}
{{- $flags := dict "repo" (join "," $repositories) "interval" $backup.interval "schedule" $backup.schedule "drill-schedule" $backup.drillSchedule "keep" $backup.keep "rpo" $backup.rpo -}}
{{- range $flag, $value := $flags }}
{{- if $value }}
- {{ printf "--backup-%s=%s" $flag $value | quote }}
{{- end }}
{{- end }}
{{- with .Values.restore }}
{{- if .enabled }}
{{- $parts := list (.url | default (first $locations)) }}
{{- range $option, $value := pick . "to" "timeline" }}
{{- if $value }}
{{- if regexMatch (printf "[?&]%s=" $option) (first $parts) }}{{ fail (printf "restore.%s is also in the URL: remove one" $option) }}{{ end }}
{{- $parts = append $parts (print $option "=" $value) }}
{{- end }}
{{- end }}
{{- if .identitySecret }}{{ $parts = append $parts "identity=/etc/dolmen/restore/identity" }}{{ end }}
- {{ print "--restore-from=" (include "dolmen.withOptions" $parts) | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* The Prometheus job. The dashboard and etcd's usual alerts look for "etcd" in it. */}}
{{- define "dolmen.job" -}}
etcd/{{ .Release.Namespace }}/{{ include "dolmen.fullname" . }}
{{- end }}

{{/* The container's resources. Kubernetes refuses a request above its limit, so a default request yields to it. */}}
{{- define "dolmen.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) -}}
{{- /* Kubernetes would read an empty quantity as zero. */ -}}
{{- range $amounts := pick $resources "requests" "limits" -}}
{{- range $name, $amount := $amounts }}{{ if kindIs "invalid" $amount }}{{ $_ := unset $amounts $name }}{{ end }}{{ end -}}
{{- end -}}
{{- range $name, $default := dict "cpu" "100m" "memory" "128Mi" -}}
{{- $limit := get ($resources.limits | default dict) $name -}}
{{- if and $limit (eq (get ($resources.requests | default dict) $name | toString) $default) -}}
{{- if lt (include "dolmen.quantity" $limit | float64) (include "dolmen.quantity" $default | float64) -}}
{{- $_ := set $resources.requests $name $limit -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end }}
