"""The archiver, which `oarlock archive run` starts."""
