# Runs the basic Kubernetes scenario on kind. GitHub's Ubuntu runners have Docker, kind and kubectl installed.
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
          python-version: "3.11"
      - run: kind create cluster --name oarlock --kubeconfig "$RUNNER_TEMP/kind.kubeconfig" --wait 3m
      - name: Build and load the images
        run: |
          version=$(python -c 'from tools.versions import VERSION; print(VERSION)')
          for target in node operator; do
            docker build --target "$target" --tag "localhost/oarlock/$target:$version" .
            kind load docker-image --name oarlock "localhost/oarlock/$target:$version"
          done
        env:
          BUILDX_NO_DEFAULT_ATTESTATIONS: "1" # kind cannot load an image that has attestations.
      - name: Route kind's default Pod and Service networks through its Node
        run: |
          node=$(docker inspect --format '{{.NetworkSettings.Networks.kind.IPAddress}}' oarlock-control-plane)
          sudo ip route add 10.244.0.0/16 via "$node"
          sudo ip route add 10.96.0.0/16 via "$node"
      - run: make test-existing KUBE_FILE="$RUNNER_TEMP/kind.kubeconfig" KUBE_CONTEXT=kind-oarlock
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: test-logs
          path: build/test-logs
