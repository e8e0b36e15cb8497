"""oarlock.base"""
