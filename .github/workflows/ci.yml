# Runs all checks on every change, and publishes the manual of the branch main on GitHub Pages.
# For a tag such as v0.8.0, it also drafts a release with the files of deploy/release, for Linux on x86-64 and Arm,
# and for macOS on Arm.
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
    # The checks use the packages of Debian 12, as the release does.
    container:
      image: rust:1.100-slim-bookworm
      # The tests kill processes, whose orphans need a reaper. PostgreSQL needs more shared memory than the default.
      options: --init --shm-size 2g
      volumes:
        - /usr/share/miniconda:/usr/share/miniconda
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    timeout-minutes: 150
    steps:
      # The build and the tests' databases share this disk, and a worker reports a disk with less than 5 GiB free.
      - name: Make room on the disk
        run: rm -rf /unused/*/*
      - name: Install git, the linters of Rust, and the runner's conda
        run: |
          apt-get update
          apt-get install -y --no-install-recommends curl git
          git config --system safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          ln -s /usr/share/miniconda/bin/conda /usr/local/bin/conda
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The tests of client libraries need later languages than Debian 12 has.
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-go@v7
        with:
          go-version-file: docs/examples/stock/go.mod
          cache: false
      - name: Install Python and Maven
        run: |
          conda create --quiet --yes --prefix /opt/python --override-channels --channel conda-forge python=3.15
          curl -fsS -o /tmp/maven.tar.gz https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz
          echo '7d3df2acfb4fd2a6e0e2bd19509e336484cc7c205e6c26bdba4cf5656a6513ee64d97e8de0350eb484b8e905c9b4b0058b9a14086293fed788599b593a3c16ff  /tmp/maven.tar.gz' | sha512sum --check
          tar -C /opt -xzf /tmp/maven.tar.gz
          printf '%s\n' /opt/python/bin /opt/apache-maven-3.10.3/bin >>"$GITHUB_PATH"
      - run: .ci/run

  postgres:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Test with each PostgreSQL that is shipped, from the runner's conda
        run: .ci/postgres

  # This needs RustSec's database, and can fail without any change here, so it is no part of .ci/run.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check the dependencies for vulnerabilities, and for libraries that nobody maintains
        run: .ci/tool cargo-deny=0.19 --workspace --locked check advisories

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: .ci/platforms oldest

  arm:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y --no-install-recommends postgresql
      - if: runner.os == 'macOS'
        run: brew install postgresql@17
      - name: Test the vector kernels and the README's examples
        run: |
          cargo test --locked -p tercet-vectors --lib
          cargo test --locked -p tercet --test e2e readme::

  # In the repository's settings, the source of Pages must be "GitHub Actions".
  site:
    if: github.ref == 'refs/heads/main'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.publish.outputs.page_url }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: pages
        uses: actions/configure-pages@v6
      - name: Build the site, with mdBook from the runner's conda
        env:
          SITE_PATH: ${{ steps.pages.outputs.base_path }}/
        run: deploy/site/build
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site/book
      - id: publish
        uses: actions/deploy-pages@v5

  linux-downloads:
    if: github.ref_type == 'tag'
    needs: [check, advisories, postgres, oldest-rust, arm]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The program needs the C library of the system that builds it, or a later one, so this job uses an old system.
    container:
      image: rust:1.100-bookworm
      # The build trains on a cluster, and the container's own first process reaps no orphans.
      options: --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install what the profile-guided build needs
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get update
          apt-get install -y --no-install-recommends postgresql redis-tools curl dpkg-dev python3
          rustup component add llvm-tools
      - name: Make the downloads
        run: TERCET_COMMIT=$(echo "$GITHUB_SHA" | cut -c1-7) deploy/release
      - uses: actions/upload-artifact@v7
        with:
          name: downloads-${{ matrix.runner }}
          path: target/downloads/tercet*

  macos-downloads:
    if: github.ref_type == 'tag'
    needs: [check, advisories, postgres, oldest-rust, arm]
    runs-on: macos-15
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: brew install coreutils gnu-tar
      - run: cargo build --locked --profile dist
      - name: Make the archive
        run: |
          PATH="$(brew --prefix coreutils)/libexec/gnubin:$(brew --prefix gnu-tar)/libexec/gnubin:$PATH"
          deploy/release target/dist/tercet
      - uses: actions/upload-artifact@v7
        with:
          name: downloads-macos
          path: target/downloads/tercet*

  release:
    needs: [linux-downloads, macos-downloads]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: downloads-*
          merge-multiple: true
      - name: Check that the tag names this version
        run: ls tercet-"${GITHUB_REF_NAME#v}"-*.tar.gz
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- tercet* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --title "Tercet ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." tercet* SHA256SUMS
