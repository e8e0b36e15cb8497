"""Records the responses of one watch stream, by watcher."""

import contextlib
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable

import grpc
from tests.etcd.differential.normalization import normalized
from tests.support.etcd_client import TIMEOUT_SECONDS, EtcdClient

from oarlock.etcd_messages import etcdserverpb as pb

PROGRESS_SECONDS = 0.05  # A server drops a progress request while a watcher is behind, so the request is repeated.


class WatchLog:
    def __init__(self, client: EtcdClient) -> None:
        self.stream = client.stream("Watch")
        self.responses: dict[int, list[pb.WatchResponse]] = defaultdict(list)
        self._received: queue.SimpleQueue[pb.WatchResponse | grpc.RpcError] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def close(self) -> None:
        self.stream.cancel()
        self._reader.join()

    def _read(self) -> None:
        try:
            for response in self.stream.call:
                self._received.put(normalized(response))
        except grpc.RpcError as error:
            self._received.put(error)

    def wait_for(
        self, wanted: Callable[[pb.WatchResponse], bool], seconds: float = TIMEOUT_SECONDS
    ) -> pb.WatchResponse:
        """Records responses up to the wanted response, and returns that response. Raises queue.Empty after a
        silence."""
        while True:
            response = self._received.get(timeout=seconds)
            if isinstance(response, grpc.RpcError):
                raise response
            if not _is_progress(response):
                self.responses[response.watch_id].append(response)
            if wanted(response):
                return response

    def catch_up(self, revision: int) -> None:
        """Waits until the server reports that it has sent all events up to `revision`."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            self.stream.send(progress_request={})
            with contextlib.suppress(queue.Empty):
                self.wait_for(lambda one: _is_progress(one) and one.header.revision == revision, PROGRESS_SECONDS)
                return
        raise AssertionError(f"the stream did not report progress up to revision {revision}")


def _is_progress(response: pb.WatchResponse) -> bool:
    return response.watch_id == -1 and not (response.created or response.canceled or response.events)
