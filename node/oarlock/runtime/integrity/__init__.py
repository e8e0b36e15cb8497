"""Detects damage to the state. See safety rule 51 (damage never spreads)."""
