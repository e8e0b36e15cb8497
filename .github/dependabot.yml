# Python packages are not listed, because `make lock` must update their lock files together.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
