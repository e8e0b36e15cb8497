"""oarlock_operator.backups.jobs"""
