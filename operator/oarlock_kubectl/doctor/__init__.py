"""Contains the checks, findings and remedies of `kubectl raft doctor`. This package is pure."""
