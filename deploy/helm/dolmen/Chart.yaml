apiVersion: v2
name: dolmen
description: An etcd v3 cluster whose members found, scale and repair it themselves
type: application
version: 0.7.0
# The tag of the image.
appVersion: 3.7.3-dolmen.0.7.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, database]
