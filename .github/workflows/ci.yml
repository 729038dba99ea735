name: ci

on:
  push:
    branches: [main]
  pull_request:

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

permissions:
  contents: read

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The tests have never run on arm64.
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
    timeout-minutes: 90
    container:
      image: rust:1.100.1-bookworm
      # The tests mount file systems, create cgroups and network namespaces, and trace their servers.
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run
