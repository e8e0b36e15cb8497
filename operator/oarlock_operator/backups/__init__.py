"""Implements backups, backup schedules and restores.

The operator runs `reconcile`, which carries out the steps that `plan`, `restore_plan` and `final_backup` choose. The
Jobs that it creates run `__main__`, which uses the `worker` package.
"""
