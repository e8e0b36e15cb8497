"""oarlock.cli.kv"""
