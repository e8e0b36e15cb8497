"""The FastAPI setup for rarely used routes, which is loaded on the first request that needs it."""
