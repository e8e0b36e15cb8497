"""Variants of the simulation for single features."""
