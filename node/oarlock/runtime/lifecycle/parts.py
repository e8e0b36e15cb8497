"""Defines the parts of a member that exist in every stage, and that do not depend on its driver."""

import asyncio
from dataclasses import dataclass, field

from oarlock.machine.interface import StateMachine
from oarlock.runtime.bootstrap_guard import BootstrapGuard
from oarlock.runtime.custom.user_threads import UserThreads
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.state.disk_usage import DiskUsage
from oarlock.storage.directory import DataDirectory


@dataclass(slots=True)
class BackupUpload:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while a backup is received or restored
    digest: str = ""  # the digest of the backup that has been received


@dataclass(frozen=True, slots=True)
class Parts:
    settings: NodeSettings
    machine: StateMachine
    directory: DataDirectory
    host: Host
    user_threads: UserThreads
    metrics: Counters
    scheduler: Scheduler
    identity_writer: IdentityWriter
    bootstrap_guard: BootstrapGuard
    disk: DiskUsage
    upload: BackupUpload = field(default_factory=BackupUpload)
    bootstrapping: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while the first log entry is written
