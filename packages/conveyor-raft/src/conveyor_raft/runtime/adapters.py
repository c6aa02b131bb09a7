"""Creates the default storage and transport from a node's configuration.

Optional dependencies are imported on demand. If one is missing, the error names the extra.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.types import NodeId
from conveyor_raft.errors import FormationError, TlsError
from conveyor_raft.network import RaftNetwork, is_host_and_port
from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.memory import MemoryLogStorage
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.transport.base import RaftTransport
from conveyor_raft.transport.grpc import GrpcTransport
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport

if TYPE_CHECKING:
    from conveyor_raft.transport.credentials import Credentials


def storage_of(config: RaftConfig) -> LogStorage:
    """Create the storage that the configuration specifies."""
    if config.data_dir is None:
        return MemoryLogStorage()
    return SQLiteLogStorage(config.data_dir)


def transport_of(config: RaftConfig, network: RaftNetwork) -> RaftTransport:
    """Create the transport that the configuration specifies."""
    listen = config.listen_address or network.own_address
    for address in [*([] if listen is None else [listen]), *network.listed]:
        if not is_host_and_port(address):
            raise FormationError(f"{address!r} is not a valid node address; use host:port")
    if listen is not None:
        return GrpcTransport(
            listen,
            advertise=config.advertise_address,
            credentials=credentials_of(config),
            outbox_bytes_max=config.outbox_bytes_max,
            chunk_bytes=config.snapshot_chunk_bytes,
            snapshot_rate_bytes=config.snapshot_rate_bytes,
        )
    if network.listed:
        raise FormationError(
            "a node with peers needs RaftConfig.listen_address, or its own entry among the peers"
        )
    return MemoryTransport(MemoryNetwork(), "nowhere")


def credentials_of(config: RaftConfig) -> Credentials | None:
    """Load and validate the configured certificate, if there is one."""
    if config.tls is None:
        return None
    try:
        from conveyor_raft.transport.credentials import Credentials  # noqa: PLC0415 - an extra
    except ImportError as error:
        raise TlsError(
            "RaftConfig.tls requires the cryptography package; install conveyor-raft[tls]"
        ) from error
    credentials = Credentials(config.tls, NodeId(config.node_id))
    credentials.refuse(config.refused_nodes)
    return credentials
