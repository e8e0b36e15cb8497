"""oarlock.machine.auth"""
