# Numbers and booleans where Kubernetes or the member needs text.
image:
  tag: 20270104
backup:
  claimName: backups
  rpo: 0
podLabels:
  build: 20270104
podAnnotations:
  prometheus.io/scrape: true
  prometheus.io/port: 2381
tolerations:
  - {key: storage, value: true}
extraEnv:
  - {name: ETCD_QUOTA_BACKEND_BYTES, value: 8589934592}
