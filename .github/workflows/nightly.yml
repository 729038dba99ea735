name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each stage gets a job, because a job may take only six hours.
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          rustup toolchain install 1.95.0 --profile minimal
          cargo +1.95.0 xtask nightly --list | jq -nRr '"stages=\([inputs | split(" ")[0]])"' >>"$GITHUB_OUTPUT"

  nightly:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 350
    container:
      image: rust:1.95.0-bookworm
      # The tests mount file systems, create cgroups and network namespaces, and trace their servers.
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/run nightly ${{ matrix.stage }}

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: 1.95.0
          command: check advisories
