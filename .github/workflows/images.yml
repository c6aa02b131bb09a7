# Builds the images natively on two architectures and tests them in a cluster. They are published under ghcr.io/OWNER:
# as :main for a push to main, and as :0.4.0 for the tag deploy-v0.4.0.
name: images
on:
  push:
    branches: [main]
    tags: ["deploy-v*"]
  pull_request:
    paths: ["deploy/**", "packages/**", "uv.lock", ".github/workflows/images.yml"]
permissions: {}
env:
  REGISTRY: ghcr.io/${{ github.repository_owner }}
jobs:
  cluster:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
        with:
          python-version: "3.13"
      - run: pipx run nox -s kind
  build:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    strategy:
      matrix:
        runner: [ubuntu-latest, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: echo "${TOKEN}" | docker login ghcr.io --username "${GITHUB_ACTOR}" --password-stdin
        if: github.event_name == 'push'
        env:
          TOKEN: ${{ github.token }}
      - run: pipx run nox -s images -- ${{ github.event_name == 'push' && '--push' || '' }}
  publish:
    if: github.event_name == 'push'
    needs: [build, cluster]
    runs-on: ubuntu-latest
    permissions:
      packages: write
      contents: read
    steps:
      - uses: actions/checkout@08c6903cd8c0fde910a37f88322edcfb5dd907a8 # v5.0.0
        with:
          persist-credentials: false
      - run: echo "${TOKEN}" | docker login ghcr.io --username "${GITHUB_ACTOR}" --password-stdin
        env:
          TOKEN: ${{ github.token }}
      - run: pipx run nox -s images -- --join
