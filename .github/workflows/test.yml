name: Test

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a commit.
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, mounts and cgroups.
      options: --privileged --init --shm-size 8g
    steps:
      - uses: actions/checkout@v4
        with:
          # The number of commits selects the slice of cluster tests.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD" && rustup component add rustfmt clippy
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # The tests' apps run as other users, with their own PATH.
      - run: cp -a "$(dirname "$(command -v node)")"/../{bin,lib} /usr/local
        shell: bash
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: target/test-logs

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: scripts/ci/check-dependencies.sh advisories
