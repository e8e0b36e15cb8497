"""The operator process: it starts the watches, runs one reconcile loop for each resource, and serves its probes."""
