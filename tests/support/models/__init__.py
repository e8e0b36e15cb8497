"""Simple reference models against which the real code is compared."""
