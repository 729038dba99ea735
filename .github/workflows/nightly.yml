name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  dist:
    uses: ./.github/workflows/dist.yml

  # Each other stage gets a job, because a job may take only six hours. `kube` needs cgroup v1, which these runners lack.
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          rustup toolchain install 1.100.1 --profile minimal
          cargo +1.100.1 xtask nightly --list | jq -nRr '"stages=\([inputs | split(" ")[0]] - ["dist", "kube"])"' >>"$GITHUB_OUTPUT"

  nightly:
    needs: [dist, list]
    # One architecture's failed build does not stop the other's tests.
    if: ${{ !cancelled() && needs.list.result == 'success' }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    runs-on: ${{ matrix.runner }}
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
    timeout-minutes: 350
    container:
      image: rust:1.100.1-bookworm
      # The tests mount file systems, create cgroups and network namespaces, and trace their servers.
      options: --init --privileged --cgroupns=host --volume /dev:/dev
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
          # The upgrade tests build earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: binary-${{ runner.arch }}
          path: target/candidate
      - shell: bash
        run: |
          chmod +x target/candidate/*/dist/dolmen
          .ci/run nightly --server target/candidate/*/dist/dolmen ${{ matrix.stage }}
      - if: failure() || cancelled()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs-${{ matrix.stage }}-${{ runner.arch }}
          path: |
            target/xtask/**/*.log
            target/xtask/robustness-reports
            target/salvage
            target/twin
            target/vm
            target/libfuzzer/*/*-*

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@91bf2b620e09e18d6eb78b92e7861937469acedb # v2.0.17
        with:
          rust-version: 1.100.1
          command: check advisories
