"""Administrative operations: bootstrap, membership changes, reset, restore and quorum recovery."""
