"""oarlock.runtime.host"""
