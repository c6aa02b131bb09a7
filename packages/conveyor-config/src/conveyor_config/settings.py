"""The settings of the two processes, with every default in one place.

Names, variables and defaults are the specification's where it gives them. Values may come as text
(files and environments hold nothing else); the types of ``conveyor_registry.model`` convert them
strictly. A setting's variable is ``CONVEYOR_<FIELD>`` or ``CONVEYOR_<SECTION>__<FIELD>``; the
sidecar's specified ones (``SIDECAR_ID``, ``GRPC_PORT``, …) have no prefix, and ``variable`` in the
field's extras says so.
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
from conveyor_registry.model.name_fields import Name
from conveyor_registry.model.units import ByteCount, Count, Flag, Ratio, Within

SNAPSHOT_TRAILING_MAX = 1_000
"""Log entries kept behind a snapshot for followers that are a little late; fewer where snapshots
are more frequent, else the log would not get shorter."""
COMMAND_BYTES_MAX = 4 * 1024 * 1024
"""The largest command is the registration of a source with as many partitions as there may be, and
names as long as they may be."""
DISCOVERY_PORTS_MAX = 1_024


@dataclass(frozen=True, slots=True)
class Live:
    """Marks a setting that may change while its process runs: what uses it reads it anew, or is
    told (see `live_settings`).
    """

    def __get_pydantic_json_schema__(
        self, schema: CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        """Say so in the schema."""
        return {**handler(schema), LIVE_KEY: True}


LIVE_KEY = "x-live"


class Section(BaseModel):
    """Base of settings: frozen, unknown keys refused."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class ClusterSection(Section):
    """Raft's times and snapshots; a follower waits one to two election timeouts."""

    election_timeout_ms: Annotated[Count, Field(ge=10, le=300_000)] = 300
    """Silence of the leader, in milliseconds, after which a follower campaigns; each waits one
    to two
    times as long. At least twice the heartbeat."""
    heartbeat_interval_ms: Annotated[Count, Field(ge=1, le=60_000)] = 100
    """Milliseconds between the heartbeats of the leader."""
    snapshot_interval: Annotated[Count, Field(ge=1, le=10_000_000)] = 10_000
    """Entries of the log between two snapshots."""
    accept_copied_data: Flag = False
    """Start from copied data directories: when the disks of all routers were moved by copying, and
    no original will run again. For one start; a router does not vote from a copy otherwise."""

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
    """How many records a sidecar may hold; the router hands these to sidecars at registration."""

    max_total_records: Annotated[Count, Field(ge=1, le=100_000_000)] = 100_000
    """Records that have not ended, in all stages of a sidecar. With more its sources wait."""
    max_per_stage: Annotated[Count, Field(ge=1, le=100_000_000)] = 10_000
    """The same for one stage instance."""
    backpressure_threshold: Annotated[Ratio, Field(gt=0, le=1)] = 0.8
    """Share of these bounds above which new credit is halved."""


class GrpcSection(Section):
    """Limits of the gRPC server and of the connections to it."""

    caller_requests_per_sec: Annotated[Count, Field(ge=1, le=1_000_000), Live()] = 200
    """Requests that one caller with a certificate may send to a router in a second, on average:
    a sidecar, an operator, a reader. Ten times as many may come at once."""
    max_message_size: Annotated[Count, Field(ge=64 << 10, le=256 << 20)] = 16 << 20
    """Bytes of one gRPC message at most."""
    keepalive_interval_secs: Annotated[Ratio, Field(ge=1, le=3_600)] = 30.0
    """Seconds without traffic after which a connection is tested."""


class RegistrySection(Section):
    """Heartbeats and leases of sidecars and of services."""

    sidecar_heartbeat_secs: Seconds = 5.0
    """Seconds between the heartbeats of a sidecar."""
    sidecar_lease_secs: Seconds = 15.0
    """Seconds without a heartbeat after which a sidecar's work is given to others. At least
    twice the
    heartbeat."""
    service_heartbeat_secs: Seconds = 10.0
    """Seconds between the heartbeats of a service that registers itself."""
    service_lease_secs: Seconds = 30.0
    """Seconds without a heartbeat after which a service is unhealthy; after two more leases it is
    removed. At least twice the heartbeat."""

    @model_validator(mode="after")
    def _check_leases(self) -> Self:
        for who in ("sidecar", "service"):
            heartbeat = getattr(self, f"{who}_heartbeat_secs")
            if getattr(self, f"{who}_lease_secs") < 2 * heartbeat:
                raise PydanticCustomError(
                    "registry",
                    "{who}_lease_secs must be at least twice {who}_heartbeat_secs: "
                    "one lost heartbeat must not end a lease",
                    {"who": who},
                )
        return self


class MetricsSection(Section):
    """Where Prometheus metrics and readiness are served; unset: nowhere."""

    listen_addr: ListenAddress | None = None
    """`host:port` of metrics and readiness over HTTP. Without it there are none."""


class HealthSection(Section):
    """Where probes are answered by gRPC, in the clear; unset: nowhere."""

    listen_addr: ListenAddress | None = None
    """`host:port` that serves `grpc.health.v1` alone, without certificates. Without it there is
    none."""


class DashboardSection(Section):
    """Where browsers see the cluster; unset: nowhere."""

    listen_addr: ListenAddress | None = None
    """`host:port` of the dashboard over HTTP. On loopback, unless `insecure` is true. Without it
    there is none."""
    public_url: PublicUrl | None = None
    """The address of the dashboard behind a reverse proxy, such as
    `https://ops.example.com/conveyor/`. Its host name and origin are accepted."""
    proxy_authenticates: Flag = False
    """The proxy at `public_url` requires a login, and its users may see records and act. Otherwise
    the dashboard of an unsecured cluster is read-only while `public_url` is set."""


class BackupSection(Section):
    """Copies of the state outside of the cluster, which the leader takes by itself; unset: none.

    Pipelines and services' documents are saved there besides, with each change.
    """

    url: Annotated[str, Field(min_length=1, max_length=2_048)] | None = None
    """Where the copies go: a folder that is not lost with the routers, or `s3://bucket/prefix`."""
    interval_secs: Annotated[Seconds, Live()] = 300.0
    """Seconds between two copies; none is taken while nothing has changed. Another interval counts
    from the next copy on."""
    keep: Annotated[Count, Field(ge=2, le=10_000), Live()] = 50
    """How many copies stay."""
    passphrase: SecretStr | None = None
    """With this, the copies of a secured cluster include its certificate authority, encrypted. At
    least 12 characters."""
    passphrase_file: SettingPath | None = None
    """A file with the passphrase; it takes precedence."""


class SecuritySection(Section):
    """Certificates. None has to be made by hand: without these, a cluster makes its own."""

    trust_domain: Annotated[
        str, Field(pattern=r"^[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?$"), BeforeValidator(lower)
    ] = "conveyor"
    """The cluster's name in certificates, the same for all of its processes."""
    certificate: SettingPath | None = None
    """PEM file with this process's own certificate, from another authority. It may be renewed at
    any time."""
    key: SettingPath | None = None
    """PEM file with its key."""
    ca: SettingPath | None = None
    """PEM file with the authorities that are believed."""

    @model_validator(mode="after")
    def _check_files(self) -> Self:
        if (self.certificate is None) != (self.key is None) or (self.certificate and not self.ca):
            raise PydanticCustomError(
                "security",
                "certificate, key and ca belong together: give all three, or neither certificate"
                " nor key",
            )
        return self


class RouterSecuritySection(SecuritySection):
    """Certificates of a router."""

    ca_key: SettingPath | None = None
    """PEM file with the key of the first certificate in `ca`: this router issues certificates with
    it, its own too."""
    kubernetes: Flag = False
    """Sidecars of pods may join with their service-account tokens, which the Kubernetes API checks
    for this router."""
    kubernetes_operators: ServiceAccounts = ()
    """Service accounts whose pods become operators by that instead, each as `NAMESPACE/NAME`."""


class SidecarSecuritySection(SecuritySection):
    """Certificates of a sidecar."""

    service_account_token: SettingPath | None = None
    """File with the pod's service-account token for the audience `conveyor`: the sidecar joins with
    it instead of a join token. Needs `ca`."""


class TelemetrySection(Section):
    """Where traces go. All variables of OpenTelemetry (``OTEL_…``) work too."""

    otlp_endpoint: Annotated[str, Field(min_length=1, max_length=2_048)] | None = None
    """URL of the OTLP collector. Without it, and without the variables, no traces are sent."""
    service_name: Identifier | None = None
    """The name in traces and in the log. Without it: `OTEL_SERVICE_NAME`, or the program's."""


class LogSection(Section):
    """Form and level of the log on standard error."""

    format: Annotated[Literal["json", "text"], BeforeValidator(lower), Live()] = "json"
    """`json`: one object a line. `text`: for people."""
    level: Annotated[
        Literal["debug", "info", "warning", "error"], BeforeValidator(lower), Live()
    ] = "info"
    """The least important messages that are written."""


class ProcessSettings(Section):
    """What both processes have."""

    default_file: ClassVar[Path | None] = None
    title: ClassVar[str] = "process"

    telemetry: TelemetrySection = TelemetrySection()
    """Traces."""
    log: LogSection = LogSection()
    """The log on standard error."""


class RouterSettings(ProcessSettings):
    """Everything that ``conveyor-router`` can be told."""

    default_file: ClassVar[Path | None] = Path("config/router.yaml")
    title: ClassVar[str] = "router"

    node_id: Annotated[Count, Field(ge=1, lt=2**63)]
    """Number of this router, unique in the cluster and the same after each restart."""
    listen_addr: ListenAddress = "127.0.0.1:50051"
    """`host:port` for sidecars and commands."""
    raft_addr: ListenAddress = "127.0.0.1:50052"
    """`host:port` for the other routers."""
    peers: Endpoints = ()
    """Raft addresses of the other routers, as a list or separated by commas. None: a cluster of
    one."""
    data_dir: SettingPath = Path("./data")
    """Directory of the log and the snapshots."""
    advertise_addr: Endpoint | None = None
    """What others are told instead of `listen_addr`; needed if that is a wildcard such as
    `0.0.0.0`."""
    advertise_raft_addr: Endpoint | None = None
    """What the other routers are told instead of `raft_addr`; needed if that is a wildcard."""
    insecure: Flag = False
    """The network is trusted: nobody has to prove who he is, and nothing is encrypted. Without it,
    that is so on loopback only."""
    join: SecretStr | None = None
    """Token with which a new router joins a secured cluster (`conveyor token create`); or `@FILE`
    that has it. Not looked at once the router has a certificate."""
    security: RouterSecuritySection = RouterSecuritySection()
    """Certificates."""
    cluster: ClusterSection = ClusterSection()
    """Times of the election, and snapshots."""
    buffer: BufferSection = BufferSection()
    """Bounds that sidecars are given when they register."""
    grpc: GrpcSection = GrpcSection()
    """Limits of connections."""
    registry: RegistrySection = RegistrySection()
    """Heartbeats and leases."""
    metrics: MetricsSection = MetricsSection()
    """Prometheus metrics."""
    health: HealthSection = HealthSection()
    """Probes by gRPC."""
    dashboard: DashboardSection = DashboardSection()
    """Pipelines, routers and sidecars in a browser."""
    backup: BackupSection = BackupSection()
    """Copies of the state outside of the cluster."""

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
                    "{listen} {address} names no host that others could connect to; "
                    "set {advertise} to the address that they should use",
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
        """Browsers have no certificate of the cluster, and would speak in the clear."""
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
                "dashboard.listen_addr {address} lets others read in the clear what browsers are "
                "shown; listen on 127.0.0.1 and reach it by `ssh -L` or `kubectl port-forward`, or "
                "say that the network is trusted (CONVEYOR_INSECURE=true)",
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
        """Refuse addresses that others could reach without certificates.

        Raises:
            InsecureBindRefused: see there.
        """
        further = (self.metrics.listen_addr, self.health.listen_addr)
        for address in (self.listen_addr, self.raft_addr, *further):
            if address is not None:
                check_bind(address, insecure=self.insecure)

    def raft_config(self) -> RaftConfig:
        """The part that concerns consensus. Election timeouts spread over one to two times."""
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
    """How local services are looked for."""

    interval_ms: Annotated[Count, Field(ge=50, le=600_000), Live()] = 5_000
    """Milliseconds between two looks at the ports."""
    probe_timeout_ms: Annotated[Count, Field(ge=10, le=60_000), Live()] = 500
    """Milliseconds that a scan waits for a service. A later response counts in the next scan."""
    unresponsive_after_ms: Annotated[Count, Field(ge=100, le=3_600_000), Live()] = 30_000
    """Milliseconds without any response after which a connected service is withdrawn as frozen."""
    sockets: SettingPath | None = None
    """A directory whose unix sockets are looked at beside the ports."""


class DataPlaneSection(Section):
    """Bounds of what a sidecar holds and of its connections."""

    retained_bytes_max: Annotated[ByteCount, Within("1MiB", "1GiB"), Live()] = 32 << 20
    """Memory of records that have not ended; with more, senders wait."""
    max_message_size: Annotated[Count, Field(ge=64 << 10, le=256 << 20)] = 16 << 20
    """Bytes of one gRPC message at most."""
    connections_max: Annotated[Count, Field(ge=1, le=65_536), Live()] = 1_024
    """Connections from other sidecars and applications; more are refused."""
    stream_carrier: bool = True
    """False: everything goes over gRPC, also where the other side offers the quicker carrier."""
    http2_client: bool = True
    """False: streams to services and sidecars on this host go through the gRPC library, too."""
    fast_path: bool = True
    """False: a record that comes alone waits until the sidecar has kept its accounts, too."""
    resume_timeout_ms: Annotated[Count, Field(ge=100, le=600_000)] = 15_000
    """Milliseconds for which a broken connection between sidecars may be resumed."""
    drain_timeout_ms: Annotated[Count, Field(ge=100, le=3_600_000), Live()] = 25_000
    """Milliseconds that the sidecar takes to finish its work when it is stopped."""


def _variable(name: str) -> dict[str, Any]:
    return {"variable": name}


class SidecarSettings(ProcessSettings):
    """Everything that ``conveyor-sidecar`` can be told."""

    title: ClassVar[str] = "sidecar"

    sidecar_id: Annotated[Name | None, Field(json_schema_extra=_variable("SIDECAR_ID"))] = None
    """Unset: an identity is made once and kept in the data directory."""
    pod_name: Annotated[Identifier, Field(json_schema_extra=_variable("POD_NAME"))] = "unknown"
    """Shown beside the sidecar; in Kubernetes the name of its pod."""
    namespace: Annotated[Name, Field(json_schema_extra=_variable("NAMESPACE"))] = "default"
    """The pipelines of this namespace are served."""
    cluster_endpoint: Annotated[
        Endpoints, Field(min_length=1, json_schema_extra=_variable("CLUSTER_ENDPOINT"))
    ] = ("localhost:50051",)
    """Addresses of one or more routers, as a list or separated by commas; the leader is found
    by itself."""
    grpc_port: Annotated[
        Count, Field(ge=0, le=65_535, json_schema_extra=_variable("GRPC_PORT"))
    ] = 9091
    """Port for other sidecars, applications and `conveyor dlq`; 0 takes a free one."""
    discovery_start_port: Annotated[
        Port, Field(json_schema_extra=_variable("DISCOVERY_START_PORT"))
    ] = 50_051
    """The first port on which services are looked for."""
    discovery_end_port: Annotated[
        Port, Field(json_schema_extra=_variable("DISCOVERY_END_PORT"))
    ] = 50_060
    """The last one; at most 1024 ports in all."""
    heartbeat_interval_secs: Annotated[
        Seconds, Field(json_schema_extra=_variable("HEARTBEAT_INTERVAL_SECS"))
    ] = 5.0
    """Seconds between heartbeats to the routers."""
    advertise_address: Annotated[
        Identifier | None, Field(json_schema_extra=_variable("ADVERTISE_ADDRESS"))
    ] = None
    """Host that other sidecars connect to. Without it: the local address of the connection to
    the router."""
    workers: Annotated[Count, Field(ge=1, le=64, json_schema_extra=_variable("WORKERS"))] = 1
    """Processes that share the services beside the sidecar, for as many processors."""
    metrics_port: Annotated[Port | None, Field(json_schema_extra=_variable("METRICS_PORT"))] = None
    """Port of metrics and readiness over HTTP. Without it there are none."""
    health_port: Port | None = None
    """Port that serves `grpc.health.v1` alone, without certificates. Without it there is none."""
    listen_host: Annotated[Identifier | None, Field(json_schema_extra=_variable("LISTEN_HOST"))] = (
        None
    )
    """Address to listen on. Without it `insecure` decides."""
    insecure: Flag | None = None
    """Listen beyond loopback without certificates. Without it the routers decide: where theirs is
    true, the sidecar also listens at its address on the way to them. `false`: never."""
    data_dir: SettingPath | None = None
    """Directory of identity, dead letters and spilled records. Without it:
    `./data/sidecar-<grpc_port>`."""
    secrets_dir: SettingPath | None = None
    """Folder of the files that manifests may name as `${file:NAME}`. Nothing of the sidecar's own
    may lie in it."""
    join: SecretStr | None = None
    """Token with which the sidecar gets its first certificate (`conveyor token create`); or `@FILE`
    that has it."""
    local_token: SecretStr | None = None
    """Token that the sidecar shows to the services beside it, and wants from whoever calls it on
    loopback; or `@FILE` that has it. They read the same variable. Without it there is none."""
    security: SidecarSecuritySection = SidecarSecuritySection()
    """Certificates."""
    discovery: DiscoverySection = DiscoverySection()
    """How services are found."""
    data_plane: DataPlaneSection = DataPlaneSection()
    """Bounds of records and connections."""

    @model_validator(mode="after")
    def _check_ports(self) -> Self:
        first, last = self.discovery_start_port, self.discovery_end_port
        if last < first:
            raise PydanticCustomError(
                "discovery",
                "DISCOVERY_END_PORT ({last}) lies before DISCOVERY_START_PORT ({first})",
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
        """Whoever applies a pipeline must not get the sidecar's key or token."""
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
                    "secrets_dir ({folder}) has {path} in it, which is the sidecar's own; give"
                    " manifests a folder for themselves",
                    {"folder": str(folder), "path": str(path)},
                )
        return self

    @property
    def discovery_ports(self) -> range:
        """The ports to scan, in order."""
        return range(self.discovery_start_port, self.discovery_end_port + 1)

    @property
    def data_directory(self) -> Path:
        """Where identity, dead letters and spill live."""
        return self.data_dir or Path(f"./data/sidecar-{self.grpc_port}")

    @property
    def wants_certificate(self) -> bool:
        """Whether it was told how to get one."""
        security = self.security
        return bool(self.join or security.certificate or security.service_account_token)

    @property
    def routers_decide(self) -> bool:
        """Whether the sidecar listens beyond loopback is up to the routers."""
        return self.listen_host is None and self.insecure is None

    @property
    def bind_host(self) -> str:
        """What the servers bind, whatever routers say: loopback, unless ``insecure`` is true."""
        return self.listen_host or ("0.0.0.0" if self.insecure else "127.0.0.1")  # noqa: S104

    @property
    def listen_address(self) -> str:
        """``host:port`` of the data plane's server."""
        return _joined(self.bind_host, self.grpc_port)

    @property
    def metrics_address(self) -> str | None:
        """``host:port`` of metrics and readiness, or None."""
        return None if self.metrics_port is None else _joined(self.bind_host, self.metrics_port)

    def check_binds(self) -> None:
        """Refuse addresses that others could reach without certificates.

        Raises:
            InsecureBindRefused: see there.
        """
        check_bind(self.listen_address, insecure=bool(self.insecure))


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
