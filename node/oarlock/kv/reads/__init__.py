"""oarlock.kv.reads"""
