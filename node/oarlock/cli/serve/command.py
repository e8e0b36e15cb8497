"""Implements `oarlock serve`, which runs one member in this process.

* On SIGTERM or SIGINT, the member transfers leadership, flushes its log and closes its ports within 25 seconds.
* If a write to the log fails, the process exits immediately and acknowledges nothing more. See safety rule 5 (disk
  failures and full disks).
"""

import asyncio
import contextlib
import dataclasses
import gc
import os
import signal
import sys
from functools import partial
from typing import TYPE_CHECKING, Any

from oarlock.api.limits import Limits
from oarlock.base import stdio, system
from oarlock.cli.output import CommandError, fail
from oarlock.cli.process.log_setup import LogFormat, configure
from oarlock.cli.process.machine_loader import load_machine, suspend_frozen, watch_commands
from oarlock.cli.process.token_reload import reload_tokens
from oarlock.cli.serve.option_parameters import with_options
from oarlock.cli.serve.options import OPTION_GROUPS, ServeConfiguration, read_configuration
from oarlock.cli.serve.preflight import check_addresses, check_directory, share_files, start_threads
from oarlock.cluster.remedies import is_negation
from oarlock.tls import Credentials

if TYPE_CHECKING:
    from oarlock.machine.interface import StateMachine
    from oarlock.runtime.node import Node

FATAL_EXIT = 70
STOP_SECONDS = 20.0
OPENING_SECONDS = 3.0  # The notification of systemd waits at most this long for the crash recovery.


@with_options(*OPTION_GROUPS)
def serve(**values: Any) -> None:
    """Run one member of a cluster.

    With an empty data directory, the member stays Idle until you run `oarlock cluster bootstrap` or
    `oarlock member add`.

    Examples:

      oarlock serve --data-dir /var/lib/oarlock --cluster-token-file /etc/oarlock/token

      oarlock serve --name m2 --data-dir data/m2 --cluster-token-file token
        --listen-client 10.0.0.2:2379 --listen-peer 10.0.0.2:2380 --listen-ops 10.0.0.2:2381
    """
    notify_socket = system.take_notify_socket()
    try:
        configuration = read_configuration(values)
        options = configuration.options
        machine = load_machine(options.machine, frozenset(options.skip or ()))
        log_format = options.log_format or (LogFormat.CONSOLE if sys.stderr.isatty() else LogFormat.JSON)
        configure(log_format, options.log_level, member=configuration.settings.name)
        connections = share_files(configuration.limits.max_connections)
        check_addresses()
        check_directory(options.data_dir)
        limits = dataclasses.replace(
            configuration.limits,
            max_connections=connections.client,
            max_peer_connections=connections.peer,
            max_ops_connections=connections.ops,
        )
        import uvloop

        watch_commands(machine, options.data_dir)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(_run(configuration, machine, limits, notify_socket))
    except CommandError as e:
        fail(e)


async def _run(configuration: ServeConfiguration, machine: StateMachine, limits: Limits, notify_socket: str) -> None:
    from oarlock.api.server import Listeners, Servers, TlsPolicies, bind
    from oarlock.base.event_logging import log
    from oarlock.cli.serve.tls_check import check_tls
    from oarlock.peers.client import PeerClient
    from oarlock.runtime.custom.commands.command_thread import ExitingCommandThread
    from oarlock.runtime.custom.commands.freeze_record import FreezeRecord
    from oarlock.runtime.custom.user_threads import UserThreads
    from oarlock.runtime.host.injected_dependencies import Host
    from oarlock.runtime.memory_sizes import is_scarce
    from oarlock.runtime.node import Node
    from oarlock.runtime.startup.upgrade_check import UpgradeRefused, check_upgrade
    from oarlock.storage.errors import StorageError
    from oarlock.version import __version__

    options, settings, certificates = configuration.options, configuration.settings, configuration.certificates
    for variable, nearest in settings.unknown_variables:
        effect = "the member ignores this variable"
        if is_negation(variable, nearest):
            effect += "; the nearest valid name has the opposite meaning"
        log.warning("variable_unknown", variable=variable, nearest=nearest, effect=effect)
    check_tls(configuration)
    if is_scarce(settings.memory_limit_bytes):
        system.return_freed_memory()
    gc.freeze()  # Otherwise, the collection after the recovery would scan all modules.
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    await start_threads()
    freezes = FreezeRecord(settings.data_dir)
    suspend_frozen(machine, freezes.previous())
    user_threads = UserThreads(commands=partial(ExitingCommandThread, record=freezes))
    host, policies = Host(), TlsPolicies()
    if certificates is not None:
        present = certificates
        host = dataclasses.replace(host, peer_client=lambda tokens: PeerClient(tokens, present.now.peer_client))
        policies = TlsPolicies.of(configuration.modes, lambda: present.now)
    try:
        # The ports open afterward, because members that start together would otherwise wait for each other's status.
        await check_upgrade(settings, host)
        listeners = Listeners(*[bind(address.host, address.port) for address in configuration.listen])
    except (UpgradeRefused, OSError) as e:
        raise CommandError(str(e)) from None
    try:
        node = await Node.start(settings, machine, _end_process, host, user_threads)
    except (StorageError, OSError) as e:
        listeners.close()
        raise CommandError(f"the data directory {settings.data_dir} cannot be used: {e}") from None
    if machine.executes_since:
        freezes.open()
    node.bootstrap_guard.port_opened()
    servers = await Servers.start(node, listeners, limits, policies, has_stand_in=True)
    log.info(
        "member_started",
        version=__version__,
        node_id=node.node_id,
        state=node.status().state,
        client_url=settings.client_url,
        peer_url=settings.peer_url,
        election_timeout_ms=round(1000 * settings.election_timeout_seconds),
        heartbeat_ms=round(1000 * settings.heartbeat_seconds),
        request_timeout_ms=round(1000 * limits.request_seconds),
        max_connections=limits.max_connections,
    )
    token_files = options.cluster_token_file, options.accept_token_file or []
    following = [asyncio.create_task(reload_tokens(node.tokens, *token_files))]
    if certificates is not None:

        def changed(found: Credentials) -> None:
            node.credentials = found
            node.transport.client.set_tls_context(found.peer_client)

        def has_peers() -> bool:
            if (driver := node.driver) is None:
                return bool(node.cluster_id)
            return any(member.id != node.node_id for member in driver.core.placed.configuration.members)

        node.credentials = certificates.now
        certificates.changed, certificates.has_peers = changed, has_peers
        following.append(asyncio.create_task(certificates.follow()))
    if notify_socket:
        following.append(asyncio.create_task(_notify_started(node, notify_socket)))
    await stopping.wait()
    for task in following:
        task.cancel()
    log.info("member_stopping")
    await node.prepare_stop()
    await servers.close_client_port()
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await node.stop()
    except TimeoutError:
        log.error(
            "stop_timed_out", effect="the process exits without a clean shutdown; acknowledged writes are durable"
        )
        stdio.flush()
        os._exit(1)
    await servers.stop()


async def _notify_started(node: Node, address: str) -> None:
    """Tells systemd that the start has succeeded. The ports must be open, and the data directory must be locked.

    The short wait lets an unreadable log or state file fail the start. The member never waits for a quorum or a long
    recovery, because systemd would kill it after a timeout. For the same reason, a disabled member also notifies: it
    must keep running to report its state and to be repaired.
    """
    from oarlock.base.event_logging import log
    from oarlock.runtime.lifecycle.participation import Stage

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(OPENING_SECONDS):
            while node.participation.stage is Stage.OPENING:
                await node.changed.wait()
    try:
        await asyncio.to_thread(system.notify_ready, address)
    except OSError as e:
        log.warning("notify_failed", socket=address, why=str(e), effect="systemd may stop the member after a timeout")


def _end_process(why: str) -> None:
    """Exits without cleanup, because nothing more may be written or acknowledged. The cause is already logged."""
    stdio.flush()
    os._exit(FATAL_EXIT)
