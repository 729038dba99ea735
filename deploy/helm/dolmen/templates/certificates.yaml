{{- include "dolmen.normalize" . -}}
{{- $name := include "dolmen.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- with .Values.tls }}
{{- $client := dict "kind" "Issuer" | merge (pick .client.issuerRef "name" "kind") }}
{{- if and .peer.issuerRef (deepEqual $client (dict "kind" "Issuer" | merge (pick .peer.issuerRef "name" "kind"))) }}
{{- fail "tls.client and tls.peer need different issuers: whoever holds the clients' certificate could act as a member" }}
{{- end }}
{{- end }}
{{- range $port, $tls := .Values.tls }}
{{- if $tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $port }}
  {{- include "dolmen.metadata" $ | nindent 2 }}
spec:
  secretName: {{ include "dolmen.tlsSecret" (list $ $port) }}
  issuerRef:
    {{- toYaml $tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    # A wildcard, so that scaling needs no new certificate.
    - "*.{{ $name }}-headless.{{ $namespace }}.svc.{{ $.Values.clusterDomain }}"
    - {{ $name }}
    {{- if eq $port "client" }}
    - {{ $name }}.{{ $namespace }}
    - {{ $name }}.{{ $namespace }}.svc
    - {{ $name }}.{{ $namespace }}.svc.{{ $.Values.clusterDomain }}
    - localhost
  ipAddresses: [127.0.0.1]
    {{- end }}
{{- end }}
{{- end }}
