"""oarlock.machine.integrity"""
