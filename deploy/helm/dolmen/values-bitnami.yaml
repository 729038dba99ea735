# Takes over a release of Bitnami's etcd chart in place: see docs/guide/adopt-bitnami.md.

# The release's replicaCount. The chart refuses this placeholder.
replicas: REQUIRED

# Gives the objects the same names and selector.
nameOverride: etcd

# The owner of the files on the volumes.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001

# The members keep their http:// addresses, so only the policy protects the peer port.
tls:
  peer:
    insecure: true
networkPolicy:
  enabled: true
  clients: []
