# Builds and checks a tagged release, and saves it as a draft for a maintainer to publish.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  package:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The runner's own glibc is newer than the packages may require.
    container: rust:1.100-bookworm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y protobuf-compiler
      - run: cargo xtask package
      - run: target/release/kubectl-mesh version --client
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/package
          if-no-files-found: error

  # The package job builds the client for Linux.
  client:
    strategy:
      matrix:
        include:
          - { runner: macos-15, platform: aarch64-macos, sha256sum: shasum -a 256 }
          - { runner: macos-15-intel, platform: x86_64-macos, sha256sum: shasum -a 256 }
          - { runner: windows-2025, platform: x86_64-windows, sha256sum: sha256sum, suffix: .exe }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        shell: bash
    env:
      # Otherwise users would have to install the Visual C++ runtime.
      CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS: -C target-feature=+crt-static
    steps:
      - name: Keep the line endings of files that are compiled into the binary
        run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the workspace's Rust version
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --no-self-update
          rustup default "$version"
      - run: cargo build --release --locked --package kubectl-mesh
      - run: target/release/kubectl-mesh version --client
      - name: Name the file and write its checksum
        run: |
          name=kubectl-mesh-${GITHUB_REF_NAME#v}-${{ matrix.platform }}${{ matrix.suffix }}
          mkdir target/package
          cd target/package
          cp ../release/kubectl-mesh${{ matrix.suffix }} "$name"
          ${{ matrix.sha256sum }} "$name" > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.platform }}
          path: target/package
          if-no-files-found: error

  check:
    needs: [package, client]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: rustup target add aarch64-apple-darwin x86_64-pc-windows-msvc
      - name: Install Debian's keys for debootstrap, and CNI plugins for upstream's kubelet
        run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring containernetworking-plugins
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          path: ${{ runner.temp }}/packages
      - run: >-
          sudo env "PATH=$PATH" "HOME=$HOME" .ci/run release
          --tag "$GITHUB_REF_NAME"
          --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
          --packages "$RUNNER_TEMP"/packages/*
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  # Only this job may write to the repository, and it runs none of the repository's code.
  draft:
    needs: [ci, check]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Mesh ${GITHUB_REF_NAME#v}" --notes-file NOTES.md ./*
