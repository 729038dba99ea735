apiVersion: v2
name: application
description: A parent chart for the tests of `cargo xtask chart`
version: 1.0.0
dependencies:
  - {name: dolmen, version: "*", alias: etcd, condition: etcd.enabled}
