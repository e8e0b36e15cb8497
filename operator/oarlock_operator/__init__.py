"""The Kubernetes operator, which creates, scales, updates and repairs RaftClusters without endangering their quorum.

docs/architecture.md describes its packages and the path of a reconcile.
"""
