"""Runs transactions for both APIs. `plans` checks and encodes a request, and `transactions` runs the plan."""
