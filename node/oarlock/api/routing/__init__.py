"""Defines how a raw ASGI route is declared. Each declaration is in the module of its handler."""
