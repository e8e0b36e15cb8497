"""oarlock.service.kv"""
