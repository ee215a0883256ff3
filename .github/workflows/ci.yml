# Runs .ci/run for each change. CONTRIBUTING.md says what the runner needs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      full:
        description: Whether to add the checks of `.ci/run --full`
        type: boolean
        default: false

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    # Code from forks must not run as root on a machine of ours.
    if: github.event_name != 'pull_request' || github.event.pull_request.head.repo.full_name == github.repository
    # The tests on Kubernetes need cgroup v1, and GitHub's own runners have v2.
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: ${{ inputs.full && 360 || 120 }}
    steps:
      - uses: actions/checkout@v5
        with:
          # --full runs the tests of the last release, from its commit.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/run ${{ inputs.full && '--full' || '' }}
