# Checks a pull request on GitHub's own runners. Its code runs as root, and may come from anybody.
name: Pull request

on: pull_request

permissions:
  contents: read

concurrency:
  group: pull-request-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The checks install Debian's packages, mount file systems and create networks.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: rustup component add clippy rustfmt
      # The tests on Kubernetes need cgroup v1, and these runners have v2.
      - run: .ci/run --no-kubernetes
