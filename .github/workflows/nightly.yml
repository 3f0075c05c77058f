name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    container: golang:1.27-bookworm # .ci/nightly takes servers from Debian's packages
    timeout-minutes: 300 # longer than the limits of the tests, so that a hang is reported
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # tests build an earlier version
      - run: git config --system --add safe.directory '*' # the clone belongs to the runner's user
      - run: .ci/nightly
