"""Serves the reads of a batch after one read barrier and at one revision. Each read succeeds or fails on its own."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractContextManager
from typing import Final, cast

from oarlock import kv
from oarlock.kv.reads.many_keys import STEP_BYTES, STEP_KEYS, KeyRead, Omitted, ReadResult, read_step
from oarlock.machine import RecordDamaged, Trees
from oarlock.service.auth import Caller
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, revision_error
from oarlock.service.long_operations import share_loop
from oarlock.service.types import LINEARIZABLE

RESPONSE_BYTES: Final = 1 << 20  # A batch reads no further key once its values have this size.
FEW_KEYS: Final = 16  # These are read without waiting for a turn.


class BatchReads:
    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node

    async def read(
        self, context: RequestContext, reads: Sequence[KeyRead | Exception]
    ) -> AsyncIterator[tuple[int, list[ReadResult]]]:
        """Yields the revision of the batch and the next results. An exception in `reads` becomes its own result."""
        node, usage = self._node, context.usage
        node.load.record_keys(usage, [read.key for read in reads if isinstance(read, KeyRead)])
        node.metrics.reads += max(0, len(reads) - 1)  # The barrier counts as one read.
        await self._consensus.wait_until_fresh(context, LINEARIZABLE)
        done, revision, free_bytes = 0, None, RESPONSE_BYTES
        while revision is None or (done < len(reads) and free_bytes > 0):
            if len(reads) > FEW_KEYS:
                await share_loop(node.scheduler, usage)
            part = reads[done : done + STEP_KEYS]
            if context.caller.permissions is not None:
                part = [_permitted(context.caller, read) for read in part]
            step = await node.cold_reads.run(read_step, self._reader, part, revision, min(free_bytes, STEP_BYTES))
            results, revision, value_bytes = step
            done, free_bytes = done + len(results), free_bytes - value_bytes
            yield revision, [self._converted(one) if isinstance(one, Exception) else one for one in results]
        if done < len(reads):
            yield revision, [Omitted.RESPONSE_FULL] * (len(reads) - done)

    def _reader(self) -> AbstractContextManager[Trees]:
        return self._node.active_driver().environment.reader()

    def _converted(self, error: Exception) -> Exception:
        if isinstance(error, RecordDamaged):
            return cast(Exception, self._node.environment.on_damage(error))
        return revision_error(error) if isinstance(error, kv.RevisionUnavailable) else error


def _permitted(caller: Caller, read: KeyRead | Exception) -> KeyRead | Exception:
    try:
        if isinstance(read, KeyRead):
            caller.check_read(read.key)
    except ServiceError as error:
        return error.with_traceback(None)
    return read
