"""oarlock.cli.cluster"""
