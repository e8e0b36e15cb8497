"""Plans and applies an undo, for `oarlock diff` and `oarlock undo` (safety rule 55, undo)."""
