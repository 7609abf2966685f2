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

  build:
    needs: ci
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - run: sudo apt-get update && sudo apt-get install -y podman
      - run: cargo install --locked cargo-audit
      - run: .ci/advisories --strict
      # The job `ci` runs only on x86-64.
      - run: cargo test --workspace
      - run: cargo install --locked --no-default-features --features gzip --version 3.8.0 cargo-deb
      - run: .ci/release "${GITHUB_REF_NAME#v}" target/files
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/files

  release:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      # For signing the provenance, and for storing it.
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: target/built
      - name: Join the files of both architectures
        run: |
          mkdir target/files
          for built in target/built/*; do cp "$built"/* target/files; done
          cd target/files
          sha256sum holdfast* >SHA256SUMS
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
          podman manifest create both
          for file in target/files/*-image-*.tar.gz; do podman manifest add both "docker-archive:$file"; done
          podman manifest push --all --digestfile target/digest both "docker://$image"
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
