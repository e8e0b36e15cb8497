"""The code that runs inside the Jobs that take, find, list, delete and restore backups."""
