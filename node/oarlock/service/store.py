"""Defines `Store`, the entry point of the service."""

from __future__ import annotations

from oarlock.service.batches import Batches
from oarlock.service.browsing import Browsing
from oarlock.service.consensus import Consensus
from oarlock.service.elections import Elections
from oarlock.service.history import History
from oarlock.service.keys import Keys
from oarlock.service.leases import Leases
from oarlock.service.locks import Locks
from oarlock.service.reads.ranges import Ranges
from oarlock.service.store_usage import StoreUsage
from oarlock.service.txn.transactions import Transactions
from oarlock.service.undo import Undo
from oarlock.service.watch.hub import WatchHub


class Store:
    """All operations of the key-value store on one member. All protocol handlers of a member share one Store."""

    def __init__(self, consensus: Consensus) -> None:
        self.consensus = consensus
        self.watches = WatchHub(consensus.node)
        self.keys = Keys(consensus, self.watches)
        self.ranges = Ranges(consensus)
        self.transactions = Transactions(consensus, self.ranges)
        self.batches = Batches(consensus)
        self.history = History(consensus)
        self.browsing = Browsing(consensus)
        self.undo = Undo(consensus)
        self.usage = StoreUsage(consensus)
        self.leases = Leases(consensus)
        self.locks = Locks(consensus, self.watches)
        self.elections = Elections(consensus, self.watches, self.locks)
