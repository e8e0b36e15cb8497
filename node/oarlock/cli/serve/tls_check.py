"""Refuses a start that would turn TLS or client certificates off by omission, before the member opens its data.

The identity file records the ports on which the member last used TLS. The cluster's URLs cannot replace that record,
because an https URL may belong to a proxy. They replace it only in the data of a release that kept no record.

* Only an omission is refused. `--tls-client off` and `--tls-peer off` state that TLS was turned off on purpose.
* The file also records whether the member had a client CA, which only `--tls-client-ca off` or `--tls-client off`
  removes. That holds with authentication too, because disabling it later would otherwise open the member.
* A permissive port with an http URL does not count as using TLS, so no step of a TLS change needs those options.
* The operator's Pods are not checked. The operator derives their options from the cluster's current configuration,
  which a member that was down or removed during a TLS change does not have.
"""

from collections.abc import Sequence

from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.serve.options import ServeConfiguration
from oarlock.raft.types import NodeId, PlacedConfiguration
from oarlock.runtime.startup.data_origin import stored_member
from oarlock.runtime.startup.log_summary import peek_log_summary
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import StorageError
from oarlock.storage.filesystem import RealFiles


def check_tls(configuration: ServeConfiguration) -> None:
    """Raises CommandError. Modifies no file, and leaves an unreadable directory for the start to report."""
    settings, omitted = configuration.settings, configuration.ports_with_omitted_tls
    if not (omitted or configuration.omits_client_ca) or settings.pod_uid:
        return
    try:
        directory = DataDirectory.peek(settings.data_dir, RealFiles())
        if directory is None or directory.identity.cluster_id is None:
            return
        used = directory.identity.tls_ports or ()
        if omitted and directory.identity.tls_ports is None:
            configurations = peek_log_summary(directory).configurations
            used = _ports_with_https(directory.identity.node_id, configurations, settings.client_url)
    except StorageError, OSError:
        return
    if lost := [port for port in omitted if port in used]:
        raise CommandError(
            f"the cluster in {settings.data_dir} uses TLS, but this member has no certificate: give --tls-cert,"
            " --tls-key and --tls-ca, or OARLOCK_TLS_CERT, OARLOCK_TLS_KEY and OARLOCK_TLS_CA. If you have turned TLS"
            f" off on purpose, start once with {' '.join(f'--tls-{port} off' for port in lost)}",
            USAGE,
        )
    if configuration.omits_client_ca and directory.identity.had_client_ca:
        raise CommandError(
            f"the member in {settings.data_dir} had a client CA, and would no longer require client certificates while"
            " authentication is disabled: give --tls-client-ca or OARLOCK_TLS_CLIENT_CA. If you have removed the CA on"
            " purpose, start once with --tls-client-ca off",
            USAGE,
        )


def _ports_with_https(
    node_id: NodeId, configurations: Sequence[PlacedConfiguration], client_url: str
) -> tuple[str, ...]:
    """Infers the record from the member's latest URLs. A client URL that is still https is taken for a proxy's."""
    if (own := stored_member(node_id, configurations)) is None:
        return ()
    client = own.client_url.startswith("https:") and not client_url.startswith("https:")
    return (*(("client",) if client else ()), *(("peer",) if own.peer_url.startswith("https:") else ()))
