name: Prepare the runner
description: Provides the disk space, Rust and micromamba that .ci/run needs

runs:
  using: composite
  steps:
    - name: Free disk space for the build
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Install the workspace's Rust version
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
