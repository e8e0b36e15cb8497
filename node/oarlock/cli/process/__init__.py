"""What a member process needs from the operating system: limits, log output, and files that are reloaded."""
