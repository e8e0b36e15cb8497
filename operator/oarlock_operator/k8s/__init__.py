"""The client of the Kubernetes API server, its credentials, and leader election between operators."""
