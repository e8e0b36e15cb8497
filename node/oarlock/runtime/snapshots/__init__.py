"""Takes, compresses, fetches and installs snapshots."""
