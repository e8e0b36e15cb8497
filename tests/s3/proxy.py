"""A proxy in front of the tests' S3 server that rejects some requests, to imitate a different service."""

import contextlib
import re
from collections.abc import AsyncIterator, Callable

import httpx
from aiohttp import web

Rule = Callable[[web.BaseRequest], tuple[int, str, str] | None]
"""Returns the status, code and message with which to reject a request, or None to forward it."""


@contextlib.asynccontextmanager
async def proxying(
    upstream: str,
    rule: Rule,
    *,
    old_listings: bool = False,
    loses: Callable[[web.BaseRequest], bool] = lambda _: False,
) -> AsyncIterator[str]:
    """Yields the proxy's URL. The Host header is forwarded unchanged, so signatures stay valid.

    With `old_listings`, every listing is the first page and has no continuation token, as in ListObjects version 1.
    If `loses` returns True, the server has carried out the request, but the connection closes without a response.
    The proxy also works for Azurite, where a deletion is rejected within a successful batch, as Azure does it.
    """
    first_pages: dict[tuple[str, ...], bytes] = {}

    async def handle(request: web.BaseRequest) -> web.Response:
        body = await request.content.read()
        if (rejected := rule(request)) is not None:
            status, code, message = rejected
            document = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
            if request.query.get("comp") == "batch":
                part = f"HTTP/1.1 {status} {message}\r\nContent-Length: {len(document)}\r\n\r\n{document}"
                batch = f"--end\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n{part}\r\n--end--"
                return web.Response(status=202, body=batch.encode(), content_type="multipart/mixed; boundary=end")
            return web.Response(status=status, text=f'<?xml version="1.0" encoding="UTF-8"?>\n{document}')
        sent = httpx.Request(request.method, upstream + request.raw_path, headers=request.raw_headers, content=body)
        response = await http.send(sent)
        if loses(request):
            request.transport.abort()
        if old_listings and "list-type" in request.query:
            page = re.sub(rb"<NextContinuationToken>.*?</NextContinuationToken>", b"", response.content)
            listed = (request.query.get("prefix", ""), request.query.get("delimiter", ""))
            return web.Response(body=first_pages.setdefault(listed, page))
        response.headers.pop("transfer-encoding", None)  # The body is no longer in chunks.
        return web.Response(status=response.status_code, headers=dict(response.headers), body=response.content)

    runner = web.ServerRunner(web.Server(handle))
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            yield f"http://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()
