name: Set up
description: Adds Go, Node.js, Python, GCC and micromamba to Rust's image. `.ci/run` installs the rest.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
      with:
        node-version: 26
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
      with:
        init-shell: none
        generate-run-shell: false
    - run: |
        micromamba create -q -y -p /opt/languages -c conda-forge python=3.15 pip gcc=16
        echo /opt/languages/bin >>"$GITHUB_PATH"
      shell: bash
