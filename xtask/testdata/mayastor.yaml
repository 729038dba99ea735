# The values under `etcd` that the templates of Mayastor read.
settings: "{{ with .Values.etcd }}{{ .localpvScConfig.name }} {{ .persistence.enabled }} {{ .persistence.reclaimPolicy }}{{ end }}"
etcd:
  externalUrl: ""
  replicaCount: 3
  localpvScConfig: {enabled: true, name: local}
  persistence: {enabled: true, storageClass: local, size: 2Gi, reclaimPolicy: Delete}
