"""oarlock.cli.backup"""
