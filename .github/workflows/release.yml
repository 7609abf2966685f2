# For a tag such as v1.0.0: runs all checks, then publishes the program, the Debian package, the image and the chart.
# docs/releases.md has the steps before it.
name: release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  release:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked --no-default-features --features gzip --version 3.8.0 cargo-deb
      - run: .ci/release "${GITHUB_REF_NAME#v}" target/files
      - name: Push the image
        env:
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          podman push "localhost/holdfast:${GITHUB_REF_NAME#v}" "$image"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/files/NOTES target/files/holdfast* target/files/SHA256SUMS
