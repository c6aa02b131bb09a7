name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions: {}
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true
jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
          fetch-depth: 0 # The upgrade test installs the first release from Git history.
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: "3.11"
      - run: pipx run nox -s tests
  # Includes the long tests, and those that need root (network namespaces, small disks) or a Kubernetes API server.
  integration:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    permissions:
      contents: read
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
      - run: sudo env "PATH=${RUNNER_TEMP}/kubernetes/bin:${PATH}:/usr/sbin" "$(command -v python)" -m nox -s integration
  matrix:
    runs-on: ubuntu-latest
    permissions:
      contents: read
    outputs:
      sessions: ${{ steps.list.outputs.sessions }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: "3.11"
      - id: list
        run: pipx run nox -s matrix
  unit:
    needs: matrix
    runs-on: ubuntu-latest
    timeout-minutes: 20
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        session: ${{ fromJSON(needs.matrix.outputs.sessions) }}
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: |
            3.12
            3.13
            3.11
      - run: pipx run nox -s "${SESSION}"
        env:
          SESSION: ${{ matrix.session }}
