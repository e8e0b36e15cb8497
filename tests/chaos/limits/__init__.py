"""Takes real members to the limits that the manual states. README.md lists the test of each limit."""
