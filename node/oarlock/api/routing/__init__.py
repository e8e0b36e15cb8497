"""Provides the common parts of the raw ASGI applications: route declarations, dispatch and event streams."""
