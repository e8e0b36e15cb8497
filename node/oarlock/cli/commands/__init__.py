"""The commands of `oarlock`, one file for each group."""
