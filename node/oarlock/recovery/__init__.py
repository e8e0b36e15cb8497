"""oarlock.recovery"""
