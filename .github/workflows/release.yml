# Publishes the files of scripts/release for a tag such as v0.2.0. CONTRIBUTING.md says how to make a release.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # Newer systems would make the binary depend on a newer C library.
    container: debian:12
    timeout-minutes: 180
    steps:
      - name: Install git, without which the checkout has no commit to embed
        run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check the tag against the version and the changelog
        run: |
          git config --global --add safe.directory "$PWD"
          scripts/release-notes "$GITHUB_REF_NAME"
      - run: scripts/release
      - run: scripts/try-release dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist/kontiki*
          compression-level: 0
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Write the checksums of both architectures
        working-directory: dist
        run: |
          cp ../packaging/install.sh .
          sha256sum install.sh kontiki* >SHA256SUMS
      - name: Sign the checksums, if the repository has a key
        working-directory: dist
        env:
          SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          [ -z "$SIGNING_KEY" ] || openssl dgst -sha256 -sign <(printenv SIGNING_KEY) -out SHA256SUMS.sig SHA256SUMS
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          scripts/release-notes "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$PRERELEASE" \
            --title "Kontiki ${GITHUB_REF_NAME#v}" --notes-file notes.md
