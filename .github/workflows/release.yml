# Builds the packages of a tag, and attaches them to a draft of its release. A person publishes that.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        arch: [amd64, arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    # tests/setup.sh installs Debian's packages. The version of Rust is `rust-version` in Cargo.toml.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: make packages ARCH=${{ matrix.arch }} PACKAGES=target/upload
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: target/upload
          if-no-files-found: error

  draft:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
      - name: Check the packages, and join their checksums
        run: |
          for arch in amd64 arm64; do (cd "$arch" && sha256sum --check SHA256SUMS); done
          cat amd64/SHA256SUMS arm64/SHA256SUMS >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes '' SHA256SUMS ./*/bootfabric*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
