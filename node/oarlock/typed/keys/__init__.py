"""oarlock.typed.keys"""
