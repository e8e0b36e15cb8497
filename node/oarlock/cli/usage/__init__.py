"""Contains the sources and the text output of `oarlock usage`."""
