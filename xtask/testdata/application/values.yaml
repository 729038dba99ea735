# A template that reads the application's settings.
settings: ""
# The objects that the subchart finds in the cluster, by kind.
global: {installed: {}}
etcd:
  enabled: true
  nameOverride: etcd
  tls: {peer: {insecure: true}}
