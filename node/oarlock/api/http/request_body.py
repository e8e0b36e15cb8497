"""Reads the body of an ASGI request within its size limit and the memory budget (safety rule 53, fair sharing)."""

from time import perf_counter

from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import ON_UPLOAD, Receive, Scope
from oarlock.api.http.errors import BodyRejected, too_large
from oarlock.api.http.request_values import content_length
from oarlock.runtime.sharing.memory import REQUEST_COPIES, out_of_memory
from oarlock.runtime.sharing.uploads import Upload
from oarlock.runtime.sharing.usage import LARGE_BYTES, RequestUsage
from oarlock.service.long_operations import Disconnected


async def read_body(
    scope: Scope, receive: Receive, limit: int, usage: RequestUsage, counts: HttpCounts, token_name: str = ""
) -> bytes:
    """Returns the complete body, which counts toward the budget until `usage` is released.

    A large body waits for admission as an upload of `token_name`. Without a Content-Length, it is assumed to reach
    the limit. Raises a 413 if the declared or the real size exceeds `limit`, and a 429 if memory is short.
    """
    declared_bytes = size = 0
    for name, value in scope["headers"]:
        if name == b"content-length":
            declared_bytes = content_length(value)
    if declared_bytes > limit:
        raise body_too_large(limit)
    if declared_bytes > LARGE_BYTES:
        await _admit(scope, usage, token_name, declared_bytes, 0)
    chunks: list[bytes] = []
    more = True
    try:
        while more:
            message = await receive()
            if message["type"] == "http.disconnect":
                raise Disconnected
            chunk, more = message.get("body", b""), message.get("more_body", False)
            chunks.append(chunk)
            size += len(chunk)
            counts.reading_bytes += len(chunk)
            if size > limit:
                raise body_too_large(limit)
            if usage.upload is None:
                if size > LARGE_BYTES:
                    await _admit(scope, usage, token_name, limit if more else size, size)
                elif more and not usage.reserve(REQUEST_COPIES * len(chunk)):
                    raise no_memory_for_body()
    finally:
        counts.reading_bytes -= size
    if usage.upload is not None:
        usage.upload.release_memory()
        usage.hold(REQUEST_COPIES * size)
    return b"".join(chunks)


async def _admit(scope: Scope, usage: RequestUsage, token_name: str, size_bytes: int, received_bytes: int) -> None:
    usage.release()
    upload = usage.upload = Upload(usage.account, token_name, size_bytes)
    usage.account, usage.flow = upload.account, upload.account.flow
    if upload.receive(received_bytes) and ON_UPLOAD in scope:
        scope.pop(ON_UPLOAD)(upload)
    started_at = perf_counter()
    await upload.ready
    usage.memory_seconds += perf_counter() - started_at
    if not upload.is_admitted:
        upload.close()
        if upload.outage is not None:
            raise BodyRejected(upload.outage.code, upload.outage.message, retryable=True, wait=True)
        raise no_memory_for_body()


def body_too_large(limit: int) -> BodyRejected:
    return too_large(f"the request body exceeds the limit of {limit} bytes")


def no_memory_for_body() -> BodyRejected:
    return BodyRejected("overloaded", out_of_memory().message, retryable=True, wait=True)
