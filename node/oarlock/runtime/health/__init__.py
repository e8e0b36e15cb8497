"""Finds out whether a running member is slow or half broken. See safety rule 58 (impaired members).

`impairment.py` has the pure judgment, and `ImpairmentMonitor` supplies its observations. `slowness.py` measures the
conditions that are only reported.
"""
