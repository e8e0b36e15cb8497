"""The simulated disks, networks, processes and time."""
