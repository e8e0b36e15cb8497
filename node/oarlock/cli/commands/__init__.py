"""Implements the subcommands of `oarlock`, with one module for each group of commands."""
