"""Implements backups, backup schedules and restores.

The modules `plan`, `restore_plan` and `final_backup` choose the steps, and `reconcile` carries them out in the
operator. The operator creates Jobs to do the work on the stored backups. These Jobs run `__main__`, which uses the
`worker` package.
"""
