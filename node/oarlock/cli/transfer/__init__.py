"""Implements `oarlock export` and `oarlock import`, which copy keys through a file of JSON lines."""
