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
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: oarlock
          create-args: python=3.15 pip
      - run: .ci/run
        shell: bash -el {0} # A login shell activates the environment.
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
          python-version: "3.15"
      - run: make audit
