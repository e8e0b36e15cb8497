"""Provides the Kubernetes API client, loads its credentials, and manages the Lease of each cluster."""
