"""Makes the state file durable without copying it. See safety rule 46 (checkpoints)."""
