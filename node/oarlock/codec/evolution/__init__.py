"""oarlock.codec.evolution"""
