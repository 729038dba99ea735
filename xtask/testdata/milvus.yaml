# The values under `etcd` that the templates of Milvus read.
settings: "{{ with .Values.etcd }}{{ .replicaCount }} of {{ .name }} in {{ .clusterDomain }}:{{ .service.port }}{{ end }}"
etcd:
  name: etcd
  replicaCount: 5
