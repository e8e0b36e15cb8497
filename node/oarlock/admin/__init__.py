"""The client of the admin API, for the commands and for embedded members. It prints nothing."""
