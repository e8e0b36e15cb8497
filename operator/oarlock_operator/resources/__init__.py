"""Builds the manifests of a cluster's child objects. The functions in this package do no I/O."""
