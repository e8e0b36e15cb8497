"""Implements `oarlock top`, which shows the cluster's overview or its load by caller in a terminal.

A member collects and evaluates the data, so this package only displays it. `ClusterSource` stays with one member until
that member fails, because each member has its own chart history. The pure functions `overview_lines` and `load_lines`
format the response, and escape every line so that no text from the cluster can control the terminal.
"""
