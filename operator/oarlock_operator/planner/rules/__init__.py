"""The planner's rules, with one module for each concern.

A rule is a pure function of `(world, diagnosis)`. It returns an action, a `Wait`, or None if it does not apply.
"""
