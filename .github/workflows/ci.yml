# Runs all checks on every change. For a tag such as v0.6.0, it also drafts a release with the files of deploy/release.
# This workflow passes actionlint, but has not run on a hosting service.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt && rustup default 1.95
      - run: .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: check
    # The program needs the C library of the system that builds it, or a later one, so this job uses an old system.
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 120
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install what the profile-guided build needs
        run: |
          apt-get update
          apt-get install -y --no-install-recommends postgresql redis-tools curl dpkg-dev gh
          rustup component add llvm-tools
      - name: Make the downloads
        run: TERCET_COMMIT=$(echo "$GITHUB_SHA" | cut -c1-7) deploy/release
      - name: Check that the tag names this version
        run: ls target/downloads/tercet-"${GITHUB_REF_NAME#v}"-*.tar.gz
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --title "Tercet ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." target/downloads/*
