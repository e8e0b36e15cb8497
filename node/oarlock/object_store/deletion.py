"""Deletes several objects, so that an object that cannot be deleted does not affect the others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from oarlock.object_store.interface import StoreError, StoreUnavailable

CONCURRENT_DELETES = 16


async def delete_each(delete: Callable[[str], Awaitable[None]], names: Sequence[str]) -> dict[str, StoreError]:
    """Returns the error for each object that may still exist.

    Raises StoreUnavailable if a full batch fails with it, because each further batch would wait for its retries too.
    """
    failures: dict[str, StoreError] = {}
    for start in range(0, len(names), CONCURRENT_DELETES):
        batch = names[start : start + CONCURRENT_DELETES]
        results = await asyncio.gather(*map(delete, batch), return_exceptions=True)
        for name, result in zip(batch, results, strict=True):
            if isinstance(result, StoreError):
                failures[name] = result
            elif result is not None:
                raise result
        if sum(isinstance(result, StoreUnavailable) for result in results) == CONCURRENT_DELETES:
            raise failures[batch[0]]
    return failures
