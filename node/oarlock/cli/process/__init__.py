"""Sets up the process of a member: resource limits, log output, and the reloading of token and certificate files."""
