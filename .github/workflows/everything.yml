# Runs every shard each night. The release workflow calls it before it publishes.
name: everything
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:
permissions: {}
jobs:
  list:
    runs-on: ubuntu-latest
    permissions:
      contents: read
    outputs:
      shards: ${{ steps.list.outputs.shards }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: "3.11"
      - id: list
        run: pipx run nox -s everything -- --list
  # Some tests need root (network namespaces, small disks) or a Kubernetes API server.
  shard:
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 40
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(needs.list.outputs.shards) }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          fetch-depth: 0
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: "3.11"
      - run: >-
          "${CONDA}/bin/conda" create --yes --prefix "${RUNNER_TEMP}/kubernetes" --override-channels --channel conda-forge
          etcd kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm
      - run: python -m pip install nox
      - run: sudo env CI=true "PATH=${RUNNER_TEMP}/kubernetes/bin:${PATH}:/usr/sbin" "$(command -v python)" -m nox -s everything -- "${SHARD}"
        env:
          SHARD: ${{ matrix.shard }}
