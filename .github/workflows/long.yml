name: Long tests

on:
  workflow_dispatch:
  schedule:
    - cron: "43 1 * * 6"

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        # Together, these match every job once.
        jobs: ["^(?!cluster )", "^cluster [a-c]", "^cluster [d-e]", "^cluster [f-q]", "^cluster [^a-q]"]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, mounts and cgroups.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD" && rustup component add rustfmt clippy
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # The tests' apps run as other users, with their own PATH.
      - run: cp -a "$(dirname "$(command -v node)")"/../{bin,lib} /usr/local
        shell: bash
      # It installs the second major version of PostgreSQL.
      - uses: mamba-org/setup-micromamba@v2
      - name: Build the earlier releases
        run: |
          for commit in a49e54a 5e5a74f; do
            scripts/ci/build-release.sh "$commit"
          done
          rm -r target/release-builds
      - run: scripts/test.sh long "$JOBS"
        env:
          JOBS: ${{ matrix.jobs }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs-${{ strategy.job-index }}
          path: target/test-logs
