# Python packages are not listed, because `make lock` must update their lock files together.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
  - package-ecosystem: docker-compose
    directory: /examples/compose
    schedule:
      interval: monthly
    allow:
      - dependency-name: prom/prometheus
      - dependency-name: grafana/grafana
