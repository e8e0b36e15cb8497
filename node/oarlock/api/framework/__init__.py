"""The FastAPI setup for rarely used routes. It is loaded on the first request that needs it."""
