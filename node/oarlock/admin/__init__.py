"""Provides the admin API client that the CLI and embedded members use. This package prints nothing."""
