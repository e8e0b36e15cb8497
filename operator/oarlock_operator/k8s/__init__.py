"""The client of the Kubernetes API server, its credentials, and the Lease of each cluster."""
