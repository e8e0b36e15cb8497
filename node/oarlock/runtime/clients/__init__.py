"""oarlock.runtime.clients"""
