"""Shares a member's event loop, memory and log among its callers, and records who uses them."""
