# Runs every tier that a hosted runner permits, and checks for security advisories. See docs/development/releasing.md.
name: Scheduled tests

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tiers:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The tiers need Debian's packages, Go, namespaces and loop devices.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init
      volumes: ["/dev:/dev"]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # The tests run earlier releases.
          persist-credentials: false
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        env:
          # The local Kubernetes cluster and one chaos test need cgroup v1, and hosted runners have cgroup v2.
          OPTIONAL_TIERS: chaos e2e
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: test-logs
          path: build/test-logs

  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13" # pip-audit omits packages that this Python does not need, so use that of the images.
      - run: make audit
