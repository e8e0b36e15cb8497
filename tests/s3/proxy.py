"""A proxy in front of the tests' S3 server that rejects some requests, to imitate a different service."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable

import httpx
from aiohttp import web

Rule = Callable[[web.BaseRequest], tuple[int, str, str] | None]
"""Returns the status, code and message with which to reject a request, or None to forward it."""


@contextlib.asynccontextmanager
async def proxying(upstream: str, rule: Rule) -> AsyncIterator[str]:
    """Yields the proxy's URL. The Host header is forwarded unchanged, so signatures stay valid."""

    async def handle(request: web.BaseRequest) -> web.Response:
        body = await request.content.read()
        if (rejected := rule(request)) is not None:
            status, code, message = rejected
            document = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
            return web.Response(status=status, text=f'<?xml version="1.0" encoding="UTF-8"?>\n{document}')
        sent = httpx.Request(request.method, upstream + request.raw_path, headers=request.raw_headers, content=body)
        response = await http.send(sent)
        return web.Response(status=response.status_code, headers=dict(response.headers), body=response.content)

    runner = web.ServerRunner(web.Server(handle))
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            yield f"http://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()
