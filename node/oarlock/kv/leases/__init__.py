"""oarlock.kv.leases"""
