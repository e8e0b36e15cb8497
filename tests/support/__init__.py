"""Harnesses, models and fakes that several tiers of tests share."""
