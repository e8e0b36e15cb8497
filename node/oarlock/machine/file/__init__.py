"""oarlock.machine.file"""
