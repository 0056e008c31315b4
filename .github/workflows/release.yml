# Publishes the files and images of a tag. docs/internals/releasing.md lists the settings that it needs.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  IMAGE: ${{ vars.IMAGE_REPOSITORY }}

jobs:
  check:
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the settings and the version
        run: |
          : "${IMAGE:?set the variable IMAGE_REPOSITORY}"
          grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep --fixed-strings --line-regexp "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
      - name: Check the locked dependencies against security advisories
        run: |
          cargo install --locked cargo-audit@0.22.1
          cargo audit --deny warnings

  build:
    needs: check
    strategy:
      matrix:
        copy: [first, second]
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends mmdebstrap python3-venv
          rustup target add aarch64-unknown-linux-gnu
      - name: Build
        env:
          MIRRORS: ${{ vars.DEBIAN_MIRRORS }}
        run: |
          mapfile -t mirrors < <(tr -d '\r' <<< "$MIRRORS" | sed '/^$/d; s/^/--mirror=/')
          cargo xtask dist --image "$IMAGE" "${mirrors[@]}"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.copy }}
          path: target/release-files
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target
      - name: Check that the two builds are identical and run
        working-directory: target/first
        run: |
          diff SHA256SUMS ../second/SHA256SUMS
          sha256sum --check SHA256SUMS
          docker load --input ashlar-*-x86_64.docker.tar
          docker run --rm --network none ashlar --version | grep "(${GITHUB_SHA:0:8})"
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends qemu-user libc6-arm64-cross
          tar -xf ashlar-*-aarch64.tar.gz -C ..
          qemu-aarch64 -L /usr/aarch64-linux-gnu ../ashlar-*-aarch64/ashlar --version | grep "(${GITHUB_SHA:0:8})"
      - name: Push the images
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          skopeo login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}" <<< "$REGISTRY_PASSWORD"
          for tag in "$version" "$version-root"; do
            skopeo copy --all --preserve-digests "oci-archive:target/first/ashlar-$version.oci.tar:$tag" "docker://$IMAGE:$tag"
          done
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { found = $0 == heading; next } found' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" > target/notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --notes-file target/notes.md target/first/*
