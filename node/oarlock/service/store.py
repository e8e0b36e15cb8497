"""Defines `Store`, the entry point of the service."""

from oarlock.service.consensus import Consensus
from oarlock.service.kv.batch_reads import BatchReads
from oarlock.service.kv.batch_writes import BatchWrites
from oarlock.service.kv.batches import Batches
from oarlock.service.kv.browsing import Browsing
from oarlock.service.kv.elections import Elections
from oarlock.service.kv.history import History
from oarlock.service.kv.keys import Keys
from oarlock.service.kv.leases import Leases
from oarlock.service.kv.locks import Locks
from oarlock.service.kv.store_usage import StoreUsage
from oarlock.service.kv.undo import Undo
from oarlock.service.reads.ranges import Ranges
from oarlock.service.txn.transactions import Transactions
from oarlock.service.watch.hub import WatchHub


class Store:
    """All operations of the key-value store on one member. All protocol handlers of a member share one Store."""

    def __init__(self, consensus: Consensus) -> None:
        self.consensus = consensus
        self.watches = WatchHub(consensus.node)
        self.keys = Keys(consensus, self.watches)
        self.ranges = Ranges(consensus)
        self.transactions = Transactions(consensus, self.ranges)
        self.batch_reads = BatchReads(consensus)
        self.batch_writes = BatchWrites(consensus)
        self.batches = Batches(consensus, self.batch_writes)
        self.history = History(consensus)
        self.browsing = Browsing(consensus)
        self.undo = Undo(consensus)
        self.usage = StoreUsage(consensus)
        self.leases = Leases(consensus)
        self.locks = Locks(consensus, self.watches)
        self.elections = Elections(consensus, self.watches, self.locks)
