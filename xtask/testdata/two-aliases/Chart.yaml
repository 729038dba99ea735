apiVersion: v2
name: two-aliases
description: A parent chart with two clusters, for the tests of `cargo xtask chart`
version: 1.0.0
dependencies:
  - {name: dolmen, version: "*", alias: locks, condition: locks.enabled}
  - {name: dolmen, version: "*", alias: settings}
