"""oarlock.typed.indexes"""
