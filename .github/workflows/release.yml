# Builds and publishes a release for a tag such as v0.2.0. CONTRIBUTING.md has the steps, and the settings that it needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Check that the tag and the changelog have the version
        run: test "$GITHUB_REF_NAME" = "v$(packaging/version)" && packaging/version --notes

  test:
    needs: version
    uses: ./.github/workflows/ci.yml
    with: {full: true}

  build:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      matrix:
        include:
          - {machine: x86_64, wrapper: ""}
          - {machine: aarch64, wrapper: packaging/arm64}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      # Root uses the runner's Rust.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" ${{ matrix.wrapper }} packaging/release dist
      - if: matrix.machine == 'x86_64'
        run: sudo packaging/release dist --common
      - run: sudo chown -R "$USER" dist
      - uses: actions/upload-artifact@v4
        with: {name: "${{ matrix.machine }}", path: dist, if-no-files-found: error}

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
      # For PyPI's trusted publishing, and for Pages.
      id-token: write
      pages: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
      REGISTRY_USER: ${{ vars.REGISTRY_USER }}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {path: dist, merge-multiple: true}
      - name: Push the images and the chart
        if: vars.REGISTRY != ''
        env:
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          buildah login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          buildah unshare packaging/push-images dist "docker://$REGISTRY/"
          helm registry login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          helm push dist/gristmill-*.tgz "oci://$REGISTRY/charts"
      - name: Create the release, with the packages and the chart
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          mkdir wheels files
          cp dist/*/*.whl wheels
          cp dist/*/*.whl dist/*/*.deb dist/*/*.tar.gz dist/*.tgz files
          (cd files && sha256sum -- * >../SHA256SUMS)
          packaging/version --notes | gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file - files/* SHA256SUMS
      - if: vars.PYPI == 'true'
        uses: pypa/gh-action-pypi-publish@release/v1
        with: {packages-dir: wheels}
      - if: vars.PAGES == 'true'
        uses: actions/upload-pages-artifact@v4
        with: {path: dist/site}
      - if: vars.PAGES == 'true'
        uses: actions/deploy-pages@v4
