"""oarlock.service.machines"""
