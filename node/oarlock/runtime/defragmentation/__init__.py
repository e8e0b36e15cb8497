"""Returns the free pages of the state file to the file system. See safety rule 52 (defragmentation)."""
