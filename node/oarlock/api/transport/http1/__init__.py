"""oarlock.api.transport.http1"""
