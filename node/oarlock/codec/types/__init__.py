"""oarlock.codec.types"""
