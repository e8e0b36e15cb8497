"""The operator: turns a `RaftCluster` into members that elect, grow, shrink and heal without ever harming quorum.

docs/architecture.md describes its packages and the path of a reconcile.
"""
