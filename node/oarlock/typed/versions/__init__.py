"""oarlock.typed.versions"""
