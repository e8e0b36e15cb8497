"""oarlock.api.machine"""
