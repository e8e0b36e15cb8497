"""The encoding and the schemas of release 0.2.0. Upgrades depend on them, so their output must not change."""
