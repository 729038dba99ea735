# The values under `etcd` that the templates of APISIX read.
settings: "{{ with .Values.etcd }}{{ .clusterDomain }}:{{ .service.port }}{{ .prefix }} {{ .timeout }} {{ .auth.tls.enabled }}{{ end }}"
etcd:
  prefix: /routes
  timeout: 20
  auth:
    rbac: {create: false, rootPassword: ""}
    tls: {enabled: false, existingSecret: "", certFilename: "", certKeyFilename: "", verify: true, sni: ""}
