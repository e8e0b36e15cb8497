"""Defines the version of Oarlock. The package's metadata and the default image tags derive from it."""

__version__ = "0.8.0"
