"""Sets up FastAPI for the rarely used routes, and provides the middleware around them.

`make_app` creates an application that returns every error as RFC 9457 problem details. Importing FastAPI takes about as
long as importing the rest of a member, so `LazyApp` loads such an application in a thread on its first request.
`LazyApp`, `RequireToken` and `RequestGuard` are used at startup, and must therefore not import FastAPI.
"""
