"""Exports `roll_back_offline` under its documented import path."""

from oarlock.runtime.state.durable_state import roll_back_offline

__all__ = ["roll_back_offline"]
