# Runs .ci/run for main and for releases. CONTRIBUTING.md says what the runner needs, and how to keep pull requests off it.
name: CI

on:
  push:
    branches: [main]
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

jobs:
  run:
    # The tests on Kubernetes need cgroup v1, and GitHub's own runners have v2.
    runs-on: [self-hosted, linux, x64]
    timeout-minutes: ${{ inputs.full && 360 || 120 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/run ${{ inputs.full && '--full' || '' }}
