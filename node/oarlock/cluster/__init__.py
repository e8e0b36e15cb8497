"""oarlock.cluster"""
