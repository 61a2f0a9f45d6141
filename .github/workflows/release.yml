# A tag `vVERSION` builds the release with `make dist`, and attaches its files to the tag.
# Each other place gets them only if its variable is set; docs/development/testing.md lists these.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          rustup target add {x86_64,aarch64}-unknown-linux-{gnu,musl}
          make dist
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist/release
          if-no-files-found: error

  # The client, the shell and the tools; these systems run no nodes.
  desktop:
    strategy:
      matrix:
        include:
          - {runner: macos-14, target: aarch64-apple-darwin}
          - {runner: windows-latest, target: x86_64-pc-windows-msvc}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      LIBSQLITE3_FLAGS: -DSQLITE_ENABLE_DBPAGE_VTAB -DSQLITE_ENABLE_MATH_FUNCTIONS
      RUSTUP_TOOLCHAIN: "1.100"
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo install --locked --path crates/dqlite-cli --root installed
          installed/bin/dqlite --version
          pip wheel --no-deps --wheel-dir dist .
          name=dqlite-${GITHUB_REF_NAME#v}-$TARGET
          mv installed/bin "$name"
          cp LICENSE-* "$name"
          tar -czf "dist/$name.tar.gz" "$name"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: dist
          if-no-files-found: error

  # The executables of both processors run before anything is published.
  try:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: |
          sha256sum --check SHA256SUMS
          docker load --input dqlite-*-image-"$(uname -m)".tar
          docker compose up --wait
          python3 -m venv venv
          venv/bin/pip install --no-index --only-binary :all: --find-links . dqlite
          venv/bin/dqlite shell 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003/app -e 'CREATE TABLE t (a)'

  files:
    needs: [try, desktop]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: "{release,*-*-*}"
          merge-multiple: true
      - run: rm SHA256SUMS && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  wheels:
    needs: [try, desktop]
    if: vars.PUBLISH_WHEELS == 'true'
    runs-on: ubuntu-24.04
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: "{release,*-*-*}"
          merge-multiple: true
      - run: mkdir dist && mv ./*.whl "dqlite-${GITHUB_REF_NAME#v}.tar.gz" dist
      - uses: pypa/gh-action-pypi-publish@release/v1

  crates:
    needs: [try, desktop]
    if: vars.PUBLISH_CRATES == 'true'
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    # The first release waits about two hours for the registry. A second run of this job resumes.
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: dist/release
      # The release has the pinned packages, also if Debian has dropped them since.
      - run: |
          git config --global --add safe.directory "$PWD"
          tar --extract --file dist/release/dqlite-*-debian-packages.tar.gz --directory dist
          DQLITE_LIB_DIR=$(echo "$PWD"/dist/dqlite-*-debian-packages) DQLITE_PINNED_ONLY=1 make crates
      - run: tools/publish-crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  image:
    needs: [try, desktop]
    if: vars.IMAGE != ''
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_PASSWORD"
          version=${GITHUB_REF_NAME#v}
          for processor in x86_64 aarch64; do
            skopeo copy "oci-archive:dqlite-$version-image-$processor.tar" "docker://$IMAGE:$version-$processor"
          done
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version"-{x86_64,aarch64}

  manual:
    needs: [try, desktop]
    if: vars.PUBLISH_MANUAL == 'true'
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      id-token: write
      pages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: mkdir site && tar --extract --file dqlite-*-manual.tar.gz --directory site --strip-components 1
      - uses: actions/upload-pages-artifact@v3
        with:
          path: site
      - uses: actions/deploy-pages@v4
