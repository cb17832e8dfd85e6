name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  build:
    name: make release
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      options: --privileged
      volumes:
        - /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag matches the version, and that its formats are kept
        run: |
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          test -d "tests/releases/${GITHUB_REF_NAME#v}"
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Push one image for both architectures
        run: |
          echo "$GH_TOKEN" | buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io
          buildah manifest create all
          for archive in *-image-*.tar; do buildah manifest add all "oci-archive:$archive"; done
          buildah manifest push --all all "docker://${IMAGE,,}:${GITHUB_REF_NAME#v}"
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --notes "See CHANGELOG.md." holdfast-* SHA256SUMS
