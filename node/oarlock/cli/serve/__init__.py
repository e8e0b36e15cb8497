"""oarlock.cli.serve"""
