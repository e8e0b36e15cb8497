"""Notifies the watchers of a topic that it has new matches.

A topic's watchers form a tree: all callers, one caller, one connection, one stream. Each branch is visited in the time
share of its owner, so a caller with 100,000 watchers costs the live feed as much as a caller with one watcher.

Invariants:
* A notification carries only the revision of the first new match. Waiting notifications combine, so they need no queue.
* A notification never overtakes an earlier notification of its topic, because the watcher would then skip a match.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.service.watch.watchers import Branch, Watcher, WatcherState
from oarlock.service.watch.workers import Job, Runner, Worker

SMALL_BRANCH: Final = 3  # A branch with at most this many children is visited together with its parent.
CHILDREN_PER_TURN: Final = 16


def with_watcher(tree: Branch | Watcher | None, watcher: Watcher, depth: int = 0) -> Branch | Watcher:
    if tree is None:
        return watcher
    if isinstance(tree, Watcher):
        other, tree = tree, Branch((*watcher.stream.groups, watcher.stream)[depth])
        tree.children[_path(other)[depth]] = other
    name = _path(watcher)[depth]
    tree.children[name] = with_watcher(tree.children.get(name), watcher, depth + 1)
    return tree


def without_watcher(tree: Branch | Watcher | None, watcher: Watcher, depth: int = 0) -> Branch | None:
    if not isinstance(tree, Branch):
        return None
    name = _path(watcher)[depth]
    if without_watcher(tree.children[name], watcher, depth + 1) is None:
        del tree.children[name]
    return tree if tree.children else None


def _path(watcher: Watcher) -> Sequence[object]:
    _, caller, connection = watcher.stream.groups
    return caller, connection, watcher.stream, watcher


def notify(tree: Branch | Watcher, revision: int, *, sends: bool) -> None:
    """Reports a match at `revision`. If `sends` is True, an idle stream sends it without waiting for its own step."""
    if isinstance(tree, Watcher):
        if tree.state is WatcherState.LIVE and tree.position < tree.topic.latest:
            if tree.position < revision:
                tree.position = revision - 1
            if not (sends and tree.stream.send_now(tree)):
                tree.stream.wake(tree)
    elif tree.is_queued:
        tree.revision = tree.revision or revision
    elif len(tree.children) <= SMALL_BRANCH:
        for child in list(tree.children.values()):
            notify(child, revision, sends=sends)
    else:
        tree.revision, tree.is_queued = revision, True
        tree.owner.branches.append(tree)
        tree.owner.start()


class Group(Worker):
    """The streams of one connection, of one caller, or of all callers."""

    __slots__ = ("__weakref__", "branches", "scans", "size")

    def __init__(self, runner: Runner, flow: Flow) -> None:
        super().__init__(runner, flow)
        self.branches: list[Branch] = []
        self.size = 0  # the number of watchers
        self.scans = 0  # the catch-up feeds that serve only one of the group's streams

    def work(self) -> Job:
        """Visits the branches in turn, so that a topic with many watchers does not delay the other topics."""
        visits: deque[tuple[Branch, int, list[Branch | Watcher]]] = deque()
        while self.branches or visits:
            branches, self.branches = self.branches, []
            for branch in branches:
                visits.append((branch, *branch.take_notification()))
                yield None
            branch, revision, children = visits[0]
            # Many streams share one encoding, so a step for each of them would cost more than the sending.
            sends = len(branch.children) >= CHILDREN_PER_TURN
            for _ in range(min(len(children), CHILDREN_PER_TURN)):
                notify(children.pop(), revision, sends=sends)
                yield None
            if children:
                visits.rotate(-1)
            else:
                visits.popleft()
                branch.end_visit()
