# For a tag such as v1.0.0: runs all checks, then publishes the program, the Debian package, the image and the chart,
# with their checksums, an SBOM, and signed provenance. Then it publishes the manual on GitHub Pages.
# docs/reference/releases.md has the steps before it.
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
      # For signing the provenance, and for storing it.
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-audit
      - run: .ci/advisories --strict
      - run: cargo install --locked --no-default-features --features gzip --version 3.8.0 cargo-deb
      - run: .ci/release "${GITHUB_REF_NAME#v}" target/files
      - name: Sign the provenance of the files
        id: provenance
        uses: actions/attest-build-provenance@v3
        with:
          subject-checksums: target/files/SHA256SUMS
      - name: Push the image
        id: image
        env:
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          podman push --digestfile target/digest "localhost/holdfast:${GITHUB_REF_NAME#v}" "$image"
          printf 'name=%s\ndigest=%s\n' "${image%:*}" "$(cat target/digest)" >>"$GITHUB_OUTPUT"
      - name: Sign the provenance of the image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          PROVENANCE: ${{ steps.provenance.outputs.bundle-path }}
        run: |
          cp "$PROVENANCE" "target/files/holdfast-${GITHUB_REF_NAME#v}.sigstore.json"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/files/NOTES target/files/holdfast* target/files/SHA256SUMS

  manual:
    needs: release
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - name: Build the book
        run: |
          micromamba create -q -y -p "$RUNNER_TEMP/book" --override-channels -c conda-forge mdbook=0.5 lychee=0.23
          PATH=$PATH:$RUNNER_TEMP/book/bin HOLDFAST_FILES_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME .ci/book
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book
      - id: pages
        uses: actions/deploy-pages@v4
