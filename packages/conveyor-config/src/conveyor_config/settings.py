"""The settings of the router and the sidecar, with all their defaults.

Names, variables and defaults follow the specification where it defines them. Values may arrive as
strings, because files and environment variables provide nothing else, and the types of
`conveyor_registry.model` convert them strictly. The variable of a setting is `CONVEYOR_<FIELD>` or
`CONVEYOR_<SECTION>__<FIELD>`. Some sidecar variables (`SIDECAR_ID`, `GRPC_PORT`, …) have no prefix;
their fields name them in the `variable` schema extra.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self
from urllib.parse import urlsplit

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    GetJsonSchemaHandler,
    SecretStr,
    model_validator,
)
from pydantic_core import CoreSchema, PydanticCustomError

from conveyor_config.binds import check_bind, is_loopback, is_wildcard
from conveyor_config.public_url import PublicUrl
from conveyor_config.values import (
    CheckpointLocationList,
    Endpoints,
    Identifier,
    ListenAddress,
    Port,
    Seconds,
    ServiceAccounts,
    lower,
)
from conveyor_raft.config import RaftConfig, SettingPath
from conveyor_registry.model import Endpoint, split_endpoint
from conveyor_registry.model.load_balancing import WEIGHT_MAX
from conveyor_registry.model.name_fields import Name
from conveyor_registry.model.units import ByteCount, Count, Flag, Ratio, Within

SNAPSHOT_TRAILING_MAX = 1_000
"""The most log entries retained after a snapshot, for followers that lag slightly. Fewer are
retained when snapshots are frequent, or the log would never shrink.
"""
COMMAND_BYTES_MAX = 4 * 1024 * 1024
"""The size limit of a Raft command. The largest command registers a source with the maximum number
of partitions, each with a name of the maximum length.
"""
DISCOVERY_PORTS_MAX = 1_024


@dataclass(frozen=True, slots=True)
class Live:
    """Marks a setting that can change while the process is running.

    The code that uses the setting must reread it or subscribe to changes (see `live_settings`).
    """

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        """Mark the field as live in the JSON Schema."""
        return {**handler(schema), LIVE_KEY: True}


LIVE_KEY = "x-live"


class Section(BaseModel):
    """Base class of settings sections. Sections are immutable and reject unknown keys."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class ClusterSection(Section):
    """Raft timeouts and snapshots."""

    election_timeout_ms: Annotated[Count, Field(ge=10, le=300_000)] = 300
    """Milliseconds without contact from the leader before a follower starts an election; each
    follower waits a random time between one and two times this value. Must be at least twice
    `heartbeat_interval_ms`.
    """
    heartbeat_interval_ms: Annotated[Count, Field(ge=1, le=60_000)] = 100
    """Milliseconds between the leader's heartbeats."""
    snapshot_interval: Annotated[Count, Field(ge=1, le=10_000_000)] = 10_000
    """Number of Raft log entries between snapshots."""
    accept_copied_data: Flag = False
    """Allow the router to vote from a copied data directory. Set it for a single start, after you
    have copied the disks of all routers and only if none of the originals will run again.
    """

    @model_validator(mode="after")
    def _check_times(self) -> Self:
        if self.election_timeout_ms < 2 * self.heartbeat_interval_ms:
            raise PydanticCustomError(
                "cluster",
                "election_timeout_ms ({timeout}) must be at least twice heartbeat_interval_ms "
                "({heartbeat}): one lost heartbeat must not start an election",
                {"timeout": self.election_timeout_ms, "heartbeat": self.heartbeat_interval_ms},
            )
        return self


class BufferSection(Section):
    """Limits on the records that a sidecar retains, sent to sidecars when they register."""

    max_total_records: Annotated[Count, Field(ge=1, le=100_000_000)] = 100_000
    """Maximum number of unacknowledged records across all stages of a sidecar. At the limit, the
    sidecar stops reading from its sources.
    """
    max_per_stage: Annotated[Count, Field(ge=1, le=100_000_000)] = 10_000
    """Maximum number of unacknowledged records in one stage instance."""
    backpressure_threshold: Annotated[Ratio, Field(gt=0, le=1)] = 0.8
    """Fraction of `max_total_records` or `max_per_stage` above which a sidecar halves the credit
    that it grants.
    """


class GrpcSection(Section):
    """Limits of the router's gRPC server and its connections."""

    caller_requests_per_sec: Annotated[Count, Field(ge=1, le=1_000_000), Live()] = 200
    """Average number of requests per second that a router accepts from each authenticated caller (a
    sidecar, operator or reader). Bursts of ten times this number are allowed.
    """
    max_message_size: Annotated[Count, Field(ge=64 << 10, le=256 << 20)] = 16 << 20
    """Maximum size of a gRPC message, in bytes."""
    keepalive_interval_secs: Annotated[Ratio, Field(ge=1, le=3_600)] = 30.0
    """Seconds of inactivity after which a connection is checked with a keepalive ping."""


class RegistrySection(Section):
    """Heartbeat intervals and lease durations of sidecars and services."""

    sidecar_heartbeat_secs: Seconds = 5.0
    """Seconds between a sidecar's heartbeats."""
    sidecar_lease_secs: Seconds = 15.0
    """Seconds without a heartbeat after which a sidecar's stages are reassigned to other sidecars.
    Must be at least twice `sidecar_heartbeat_secs`.
    """
    service_heartbeat_secs: Seconds = 10.0
    """Seconds between the heartbeats of a service that registers directly with the routers."""
    service_lease_secs: Seconds = 30.0
    """Seconds without a heartbeat after which a service is marked unhealthy; it is removed after
    two more lease periods. Must be at least twice `service_heartbeat_secs`.
    """

    @model_validator(mode="after")
    def _check_leases(self) -> Self:
        for who in ("sidecar", "service"):
            heartbeat = getattr(self, f"{who}_heartbeat_secs")
            if getattr(self, f"{who}_lease_secs") < 2 * heartbeat:
                raise PydanticCustomError(
                    "registry",
                    "{who}_lease_secs must be at least twice {who}_heartbeat_secs: one lost "
                    "heartbeat must not expire a lease",
                    {"who": who},
                )
        return self


class MetricsSection(Section):
    """The HTTP endpoint for Prometheus metrics and readiness. Disabled by default."""

    listen_addr: ListenAddress | None = None
    """Address (`host:port`) of the HTTP server for metrics and readiness. If unset, the server is
    disabled.
    """


class HealthSection(Section):
    """The plaintext gRPC endpoint for health probes. Disabled by default."""

    listen_addr: ListenAddress | None = None
    """Address (`host:port`) that serves only `grpc.health.v1`, in plaintext. If unset, the endpoint
    is disabled.
    """


class DashboardSection(Section):
    """The web dashboard. Disabled by default."""

    listen_addr: ListenAddress | None = None
    """Address (`host:port`) of the dashboard's HTTP server, which must be on loopback unless
    `insecure` is true. If unset, the dashboard is disabled.
    """
    public_url: PublicUrl | None = None
    """URL of the dashboard behind a reverse proxy, such as `https://ops.example.com/conveyor/`. The
    dashboard accepts requests with this host name and origin.
    """
    proxy_authenticates: Flag = False
    """Declare that the proxy at `public_url` requires a login, so its users may view records and
    perform actions. Otherwise the dashboard of an unsecured cluster is read-only while `public_url`
    is set.
    """


class BackupSection(Section):
    """Automatic backups of the cluster state, taken by the leader. Disabled by default.

    Pipeline and service manifests are also saved to the backup location whenever they change.
    """

    url: Annotated[str, Field(min_length=1, max_length=2_048)] | None = None
    """Backup location: `s3://bucket/prefix`, or a directory that survives the loss of the routers.
    If unset, backups are disabled.
    """
    interval_secs: Annotated[Seconds, Live()] = 300.0
    """Seconds between backups; a backup is skipped if nothing has changed. A new interval takes
    effect after the next backup.
    """
    keep: Annotated[Count, Field(ge=2, le=10_000), Live()] = 50
    """Number of backups to retain."""
    passphrase: SecretStr | None = None
    """Passphrase of at least 12 characters. If set, backups of a secured cluster include its
    certificate authority, encrypted with this passphrase.
    """
    passphrase_file: SettingPath | None = None
    """File that contains the passphrase. Takes precedence over `passphrase`."""


class CheckpointsSection(Section):
    """The checkpoints that the leader takes of pipelines whose manifest has `checkpoints`."""

    locations: CheckpointLocationList = ()
    """Bucket URLs and directories that manifests may use, with the default first; `{namespace}`
    stands for the pipeline's namespace. If empty, an unsecured router on loopback allows any
    location, and other routers allow none.
    """
    base_dir: SettingPath = Path()
    """Directory against which relative checkpoint locations are resolved."""
    concurrency: Annotated[Count, Field(ge=1, le=32)] = 2
    """Maximum number of checkpoints in progress. Each runs in its own process."""


class SecuritySection(Section):
    """TLS certificates. These settings are optional: a cluster can issue its own."""

    trust_domain: Annotated[
        str, Field(pattern=r"^[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?$"), BeforeValidator(lower)
    ] = "conveyor"
    """Name of the cluster in certificates. Must be the same for all of its processes."""
    certificate: SettingPath | None = None
    """PEM file with this process's certificate, issued by an external certificate authority. The
    file can be renewed while the process is running.
    """
    key: SettingPath | None = None
    """PEM file with the private key of `certificate`."""
    ca: SettingPath | None = None
    """PEM file with the trusted CA certificates."""

    @model_validator(mode="after")
    def _check_files(self) -> Self:
        if (self.certificate is None) != (self.key is None) or (self.certificate and not self.ca):
            raise PydanticCustomError(
                "security",
                "certificate, key and ca must be set together: set all three, or neither "
                "certificate nor key",
            )
        return self


class RouterSecuritySection(SecuritySection):
    """TLS certificates and Kubernetes authentication of a router."""

    ca_key: SettingPath | None = None
    """PEM file with the private key of the first certificate in `ca`. The router uses it to issue
    certificates, including its own.
    """
    kubernetes: Flag = False
    """Allow sidecars in pods to join with their service account tokens, which the router verifies
    through the Kubernetes API.
    """
    kubernetes_operators: ServiceAccounts = ()
    """Service accounts, each as `NAMESPACE/NAME`, whose pods join with the operator role instead of
    the sidecar role.
    """


class SidecarSecuritySection(SecuritySection):
    """TLS certificates and Kubernetes authentication of a sidecar."""

    service_account_token: SettingPath | None = None
    """File with the pod's service account token for the audience `conveyor`, which the sidecar uses
    instead of a join token. Requires `ca`.
    """


class TelemetrySection(Section):
    """Trace export. The standard OpenTelemetry variables (`OTEL_…`) also work."""

    otlp_endpoint: Annotated[str, Field(min_length=1, max_length=2_048)] | None = None
    """URL of the OTLP collector. No traces are exported unless this setting or the equivalent
    `OTEL_…` variable is set.
    """
    service_name: Identifier | None = None
    """Service name in traces and logs. Defaults to `OTEL_SERVICE_NAME`, then to the name of the
    program.
    """


class LogSection(Section):
    """Format and level of the log, which is written to standard error."""

    format: Annotated[Literal["json", "text"], BeforeValidator(lower), Live()] = "json"
    """Log format: `json` writes one object per line, and `text` is human-readable."""
    level: Annotated[
        Literal["debug", "info", "warning", "error"], BeforeValidator(lower), Live()
    ] = "info"
    """Minimum severity of the messages that are logged."""


class ProcessSettings(Section):
    """The settings that routers and sidecars have in common."""

    default_file: ClassVar[Path | None] = None
    title: ClassVar[str] = "process"

    telemetry: TelemetrySection = TelemetrySection()
    """Trace export with OpenTelemetry."""
    log: LogSection = LogSection()
    """Logging to standard error."""


class RouterSettings(ProcessSettings):
    """The settings of `conveyor-router`."""

    default_file: ClassVar[Path | None] = Path("config/router.yaml")
    title: ClassVar[str] = "router"

    node_id: Annotated[Count, Field(ge=1, lt=2**63)]
    """Numeric ID of this router. Must be unique in the cluster and stay the same across
    restarts.
    """
    listen_addr: ListenAddress = "127.0.0.1:50051"
    """Address (`host:port`) on which the router serves sidecars and the CLI."""
    raft_addr: ListenAddress = "127.0.0.1:50052"
    """Address (`host:port`) on which the router serves Raft traffic from other routers."""
    peers: Endpoints = ()
    """Raft addresses of the other routers, as a list or a comma-separated string. If empty, the
    router forms a single-node cluster.
    """
    data_dir: SettingPath = Path("./data")
    """Directory for the Raft log and snapshots."""
    advertise_addr: Endpoint | None = None
    """Address that clients use to reach this router, if it differs from `listen_addr`. Required if
    `listen_addr` is a wildcard such as `0.0.0.0`.
    """
    advertise_raft_addr: Endpoint | None = None
    """Address that other routers use to reach this router, if it differs from `raft_addr`. Required
    if `raft_addr` is a wildcard.
    """
    insecure: Flag = False
    """Disable authentication and encryption, for a trusted network. Otherwise plaintext is allowed
    only on loopback.
    """
    join: SecretStr | None = None
    """Join token (from `conveyor token create`) with which a new router joins a secured cluster, or
    `@FILE` to read it from a file. Ignored once the router has a certificate.
    """
    security: RouterSecuritySection = RouterSecuritySection()
    """TLS certificates and authentication."""
    cluster: ClusterSection = ClusterSection()
    """Raft timeouts and snapshots."""
    buffer: BufferSection = BufferSection()
    """Limits on retained records, sent to sidecars when they register."""
    grpc: GrpcSection = GrpcSection()
    """Limits of the gRPC server."""
    registry: RegistrySection = RegistrySection()
    """Heartbeat intervals and lease durations."""
    metrics: MetricsSection = MetricsSection()
    """Prometheus metrics."""
    health: HealthSection = HealthSection()
    """gRPC health probes."""
    dashboard: DashboardSection = DashboardSection()
    """The web dashboard for pipelines, routers and sidecars."""
    backup: BackupSection = BackupSection()
    """Automatic backups of the cluster state."""
    checkpoints: CheckpointsSection = CheckpointsSection()
    """Scheduled checkpoints of pipelines."""

    @model_validator(mode="after")
    def _check_advertised(self) -> Self:
        for listen, advertise in (
            ("listen_addr", "advertise_addr"),
            ("raft_addr", "advertise_raft_addr"),
        ):
            address = getattr(self, listen)
            if is_wildcard(address) and getattr(self, advertise) is None:
                raise PydanticCustomError(
                    "advertise",
                    "{listen} {address} is a wildcard address that other processes cannot "
                    "connect to; set {advertise} to the address that they should use",
                    {"listen": listen, "address": address, "advertise": advertise},
                )
        return self

    @model_validator(mode="after")
    def _check_distinct(self) -> Self:
        used: dict[str, str] = {}
        for setting, address in (
            ("listen_addr", self.listen_addr),
            ("raft_addr", self.raft_addr),
            ("metrics.listen_addr", self.metrics.listen_addr),
            ("health.listen_addr", self.health.listen_addr),
            ("dashboard.listen_addr", self.dashboard.listen_addr),
        ):
            if address is None or split_endpoint(address)[1] == 0:
                continue
            if address in used:
                raise PydanticCustomError(
                    "addresses",
                    "{one} and {other} are both {address}; each needs a port of its own",
                    {"one": used[address], "other": setting, "address": address},
                )
            used[address] = setting
        return self

    @model_validator(mode="after")
    def _check_dashboard(self) -> Self:
        """Keep the dashboard off untrusted networks: browsers connect in plaintext."""
        address = self.dashboard.listen_addr
        for needs, needed, wrong in (
            ("public_url", "listen_addr", self.dashboard.public_url and address is None),
            (
                "proxy_authenticates",
                "public_url",
                self.dashboard.proxy_authenticates and self.dashboard.public_url is None,
            ),
        ):
            if wrong:
                raise PydanticCustomError(
                    "dashboard",
                    "dashboard.{needs} has no effect without dashboard.{needed}; set both",
                    {"needs": needs, "needed": needed},
                )
        if address is not None and not self.insecure and not is_loopback(address):
            raise PydanticCustomError(
                "dashboard",
                "dashboard.listen_addr {address} would expose the dashboard to the network in "
                "plaintext; listen on 127.0.0.1 and connect with `ssh -L` or `kubectl "
                "port-forward`, or set CONVEYOR_INSECURE=true if the network is trusted",
                {"address": address},
            )
        public = urlsplit(self.dashboard.public_url or "")
        site = public.netloc if public.port else f"{public.netloc}:80"
        if public.scheme == "http" and not self.insecure and not is_loopback(site):
            raise PydanticCustomError(
                "dashboard",
                "dashboard.public_url would make browsers send their login in plaintext; use"
                " https://, or set CONVEYOR_INSECURE=true if the network is trusted",
            )
        return self

    def check_binds(self) -> None:
        """Check that a router without certificates may bind to its listen addresses.

        Raises:
            InsecureBindRefused: An address is not on loopback and `insecure` is false.
        """
        further = (self.metrics.listen_addr, self.health.listen_addr)
        for address in (self.listen_addr, self.raft_addr, *further):
            if address is not None:
                check_bind(address, insecure=self.insecure)

    def raft_config(self) -> RaftConfig:
        """Return the Raft configuration that these settings describe.

        Election timeouts are randomised between one and two times `cluster.election_timeout_ms`.
        """
        timeout_ms = self.cluster.election_timeout_ms
        return RaftConfig(
            node_id=self.node_id,
            election_timeout_min_ms=timeout_ms,
            election_timeout_max_ms=2 * timeout_ms,
            heartbeat_interval_ms=self.cluster.heartbeat_interval_ms,
            data_dir=self.data_dir,
            listen_address=self.raft_addr,
            advertise_address=self.advertise_raft_addr,
            client_address=self.advertise_addr or self.listen_addr,
            max_payload_bytes=COMMAND_BYTES_MAX,
            snapshot_interval_entries=self.cluster.snapshot_interval,
            snapshot_trailing_entries=min(
                SNAPSHOT_TRAILING_MAX, self.cluster.snapshot_interval // 10
            ),
            snapshot_spared_entries=self.cluster.snapshot_interval,
            accept_copied_data=self.cluster.accept_copied_data,
        )


class DiscoverySection(Section):
    """Discovery of the services that run next to the sidecar."""

    interval_ms: Annotated[Count, Field(ge=50, le=600_000), Live()] = 5_000
    """Milliseconds between scans for local services."""
    probe_timeout_ms: Annotated[Count, Field(ge=10, le=60_000), Live()] = 500
    """Milliseconds that a scan waits for a service. A later response counts in the next scan."""
    unresponsive_after_ms: Annotated[Count, Field(ge=100, le=3_600_000), Live()] = 30_000
    """Milliseconds without any response after which a connected service is considered frozen and is
    deregistered.
    """
    sockets: SettingPath | None = None
    """Directory whose Unix domain sockets are scanned for services, in addition to the port
    range.
    """


class DataPlaneSection(Section):
    """Limits on a sidecar's memory and connections, and its transport options."""

    retained_bytes_max: Annotated[ByteCount, Within("1MiB", "1GiB"), Live()] = 32 << 20
    """Maximum memory for unacknowledged records. At the limit, the sidecar applies backpressure to
    senders.
    """
    max_message_size: Annotated[Count, Field(ge=64 << 10, le=256 << 20)] = 16 << 20
    """Maximum size of a gRPC message, in bytes."""
    connections_max: Annotated[Count, Field(ge=1, le=65_536), Live()] = 1_024
    """Maximum number of connections from other sidecars and applications. Further connections are
    rejected.
    """
    stream_carrier: bool = True
    """Use the faster stream transport when the peer supports it. If false, all traffic uses
    gRPC.
    """
    http2_client: bool = True
    """Use the built-in HTTP/2 client for streams to services and sidecars on this host. If false,
    these streams also use the gRPC library.
    """
    fast_path: bool = True
    """Forward a record that arrives alone before the sidecar updates its internal state, which
    lowers latency. If false, the state is updated first.
    """
    resume_timeout_ms: Annotated[Count, Field(ge=100, le=600_000)] = 15_000
    """Milliseconds within which a broken connection between sidecars can be resumed."""
    drain_timeout_ms: Annotated[Count, Field(ge=100, le=3_600_000), Live()] = 25_000
    """Maximum time, in milliseconds, that the sidecar spends draining in-flight records during a
    graceful shutdown.
    """


def _variable(name: str) -> dict[str, Any]:
    return {"variable": name}


class SidecarSettings(ProcessSettings):
    """The settings of `conveyor-sidecar`."""

    title: ClassVar[str] = "sidecar"

    sidecar_id: Annotated[Name | None, Field(json_schema_extra=_variable("SIDECAR_ID"))] = None
    """Unique ID of this sidecar. If unset, an ID is generated at the first start and stored in the
    data directory.
    """
    pod_name: Annotated[Identifier, Field(json_schema_extra=_variable("POD_NAME"))] = "unknown"
    """Name displayed next to the sidecar's ID. On Kubernetes, set it to the pod name."""
    namespace: Annotated[Name, Field(json_schema_extra=_variable("NAMESPACE"))] = "default"
    """Namespace whose pipelines this sidecar runs."""
    zone: Annotated[str, Field(max_length=63)] | None = None
    """Availability zone of this sidecar's services, unless they have a `zone` label. Unordered
    edges prefer instances in the sender's zone.
    """
    weight: Annotated[Count, Field(ge=0, le=WEIGHT_MAX)] = 1
    """Relative capacity of this sidecar's services, unless they have a `weight` label. With 0,
    they are standbys.
    """
    cluster_endpoint: Annotated[
        Endpoints, Field(min_length=1, json_schema_extra=_variable("CLUSTER_ENDPOINT"))
    ] = ("localhost:50051",)
    """Addresses of one or more routers, as a list or a comma-separated string. The sidecar finds
    the leader automatically.
    """
    grpc_port: Annotated[
        Count, Field(ge=0, le=65_535, json_schema_extra=_variable("GRPC_PORT"))
    ] = 9091
    """Port on which the sidecar serves other sidecars, applications and `conveyor dlq`. With 0, a
    free port is chosen.
    """
    discovery_start_port: Annotated[
        Port, Field(json_schema_extra=_variable("DISCOVERY_START_PORT"))
    ] = 50_051
    """First port of the range that is scanned for local services."""
    discovery_end_port: Annotated[
        Port, Field(json_schema_extra=_variable("DISCOVERY_END_PORT"))
    ] = 50_060
    """Last port of the range that is scanned for local services. The range can contain at most 1024
    ports.
    """
    heartbeat_interval_secs: Annotated[
        Seconds, Field(json_schema_extra=_variable("HEARTBEAT_INTERVAL_SECS"))
    ] = 5.0
    """Seconds between heartbeats to the routers."""
    advertise_address: Annotated[
        Identifier | None, Field(json_schema_extra=_variable("ADVERTISE_ADDRESS"))
    ] = None
    """Host name or IP address that other sidecars use to reach this one. Defaults to the local
    address of the connection to the router.
    """
    workers: Annotated[Count, Field(ge=1, le=64, json_schema_extra=_variable("WORKERS"))] = 1
    """Number of sidecar processes. They divide the local services among themselves, so that the
    sidecar can use this many CPU cores.
    """
    metrics_port: Annotated[Port | None, Field(json_schema_extra=_variable("METRICS_PORT"))] = None
    """Port of the HTTP server for metrics and readiness. If unset, the server is disabled."""
    health_port: Port | None = None
    """Port that serves only `grpc.health.v1`, in plaintext. If unset, the endpoint is disabled."""
    listen_host: Annotated[Identifier | None, Field(json_schema_extra=_variable("LISTEN_HOST"))] = (
        None
    )
    """Host address to listen on. If unset, it depends on `insecure`."""
    insecure: Flag | None = None
    """Allow listening beyond loopback without certificates; `false` forbids it. If unset, the
    sidecar follows the routers: when they are insecure, it also listens on the local address of its
    connection to them.
    """
    data_dir: SettingPath | None = None
    """Directory for the sidecar's identity, dead letters and spilled records. Defaults to
    `./data/sidecar-<grpc_port>`.
    """
    secrets_dir: SettingPath | None = None
    """Directory of the files that manifests can reference as `${file:NAME}`. It must not contain
    the sidecar's own data directory, key or tokens.
    """
    join: SecretStr | None = None
    """Join token (from `conveyor token create`) with which the sidecar obtains its first
    certificate, or `@FILE` to read it from a file.
    """
    local_token: SecretStr | None = None
    """Shared token that the sidecar sends to its local services and requires from callers on
    loopback, or `@FILE` to read it from a file. Services read the same variable; if it is unset, no
    token is used.
    """
    security: SidecarSecuritySection = SidecarSecuritySection()
    """TLS certificates and authentication."""
    discovery: DiscoverySection = DiscoverySection()
    """Discovery of local services."""
    data_plane: DataPlaneSection = DataPlaneSection()
    """Limits on memory and connections, and transport options."""

    @model_validator(mode="after")
    def _check_ports(self) -> Self:
        first, last = self.discovery_start_port, self.discovery_end_port
        if last < first:
            raise PydanticCustomError(
                "discovery",
                "DISCOVERY_END_PORT ({last}) must not be lower than DISCOVERY_START_PORT ({first})",
                {"first": first, "last": last},
            )
        if last - first >= DISCOVERY_PORTS_MAX:
            raise PydanticCustomError(
                "discovery",
                "the discovery range {first}-{last} has more than 1024 ports",
                {"first": first, "last": last},
            )
        return self

    @model_validator(mode="after")
    def _check_secrets(self) -> Self:
        """Prevent manifests from referencing the sidecar's own key or tokens."""
        if self.secrets_dir is None:
            return self
        security = self.security
        tokens = [one.get_secret_value() for one in (self.join, self.local_token) if one]
        own = (
            self.data_directory,
            security.key,
            security.service_account_token,
            *(Path(token[1:]) for token in tokens if token.startswith("@")),
        )
        folder = self.secrets_dir.resolve()
        for path in own:
            if path is not None and path.resolve().is_relative_to(folder):
                raise PydanticCustomError(
                    "secrets",
                    "secrets_dir ({folder}) contains {path}, which is private to the sidecar; "
                    "use a separate directory for the secrets that manifests reference",
                    {"folder": str(folder), "path": str(path)},
                )
        return self

    @property
    def discovery_ports(self) -> range:
        """The ports to scan, in order."""
        return range(self.discovery_start_port, self.discovery_end_port + 1)

    @property
    def data_directory(self) -> Path:
        """The directory for the identity, dead letters and spilled records."""
        return self.data_dir or Path(f"./data/sidecar-{self.grpc_port}")

    @property
    def wants_certificate(self) -> bool:
        """Whether a certificate, or a token to obtain one, is configured."""
        security = self.security
        return bool(self.join or security.certificate or security.service_account_token)

    @property
    def routers_decide(self) -> bool:
        """Whether the routers decide if the sidecar listens beyond loopback."""
        return self.listen_host is None and self.insecure is None

    @property
    def bind_host(self) -> str:
        """The host to bind to, regardless of the routers. Loopback by default."""
        return self.listen_host or ("0.0.0.0" if self.insecure else "127.0.0.1")  # noqa: S104

    @property
    def listen_address(self) -> str:
        """The `host:port` of the data plane server."""
        return _joined(self.bind_host, self.grpc_port)

    @property
    def metrics_address(self) -> str | None:
        """The `host:port` for metrics and readiness, or None if they are disabled."""
        return None if self.metrics_port is None else _joined(self.bind_host, self.metrics_port)

    def check_binds(self) -> None:
        """Check that a sidecar without certificates may bind to its listen address.

        Raises:
            InsecureBindRefused: The address is not on loopback and `insecure` is not true.
        """
        check_bind(self.listen_address, insecure=bool(self.insecure))


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
