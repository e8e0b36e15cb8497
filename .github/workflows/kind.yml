# Runs the basic Kubernetes scenario on kind, and `make kind`. GitHub's Ubuntu runners have Docker, kind, kubectl and Helm.
name: Kubernetes

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  kind:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Create the cluster, and build and load the images
        run: python -m tools.laptop.kind --images-only
      - name: Route kind's default Pod and Service networks through its Node
        run: |
          node=$(docker inspect --format '{{.NetworkSettings.Networks.kind.IPAddress}}' oarlock-demo-control-plane)
          sudo ip route add 10.244.0.0/16 via "$node"
          sudo ip route add 10.96.0.0/16 via "$node"
      - run: make test-existing KUBE_FILE="$PWD/build/kind.kubeconfig" KUBE_CONTEXT=kind-oarlock-demo
      - run: make kind # The scenario has removed its own operator.
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: test-logs
          path: build/test-logs
