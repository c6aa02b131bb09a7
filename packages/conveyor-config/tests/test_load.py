from pathlib import Path
from typing import Any

import pytest

from conveyor_config import (
    ConfigError,
    FileUnreadable,
    InsecureBindRefused,
    RouterSettings,
    SettingsRefused,
    SidecarSettings,
    YamlRefused,
    check_bind,
    is_loopback,
    load_settings,
    variables,
)

SPECIFIED = """\
cluster:
  election_timeout_ms: 300
  heartbeat_interval_ms: 100
  snapshot_interval: 10000

buffer:
  max_total_records: 100000
  max_per_stage: 10000
  backpressure_threshold: 0.8

grpc:
  max_message_size: 16777216
  keepalive_interval_secs: 30
"""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "router.yaml"
    path.write_text(SPECIFIED)
    return path


def router(**given: Any) -> RouterSettings:
    given.setdefault("environ", {"CONVEYOR_NODE_ID": "1"})
    return load_settings(RouterSettings, **given)


def sidecar(**environ: str) -> SidecarSettings:
    return load_settings(SidecarSettings, environ=environ)


def problems(caught: pytest.ExceptionInfo[SettingsRefused]) -> list[str]:
    return [str(problem) for problem in caught.value.problems]


def test_the_specified_file_says_the_defaults(file: Path, tmp_path: Path, monkeypatch: Any) -> None:
    """The specification's configuration file is equivalent to the defaults."""
    monkeypatch.chdir(tmp_path)
    assert router(file=file) == router()
    settings = router(file=file)
    assert settings.listen_addr == "127.0.0.1:50051"
    assert settings.raft_addr == "127.0.0.1:50052"
    assert settings.data_dir == Path("./data")
    assert settings.peers == ()
    assert settings.cluster.election_timeout_ms == 300
    assert settings.buffer.backpressure_threshold == 0.8
    assert settings.grpc.keepalive_interval_secs == 30


def test_flags_outweigh_the_environment_and_that_the_file(file: Path) -> None:
    """Flags override the environment, which overrides the file, setting by setting."""
    environ = {
        "CONVEYOR_NODE_ID": "1",
        "CONVEYOR_CLUSTER__HEARTBEAT_INTERVAL_MS": "50",
        "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "7",
        "CONVEYOR_PEERS": "127.0.0.1:1, 127.0.0.1:2",
    }
    flags = {"node_id": 2, "cluster.snapshot_interval": 8, "peers": None}
    settings = router(file=file, environ=environ, flags=flags)
    assert settings.node_id == 2
    assert settings.cluster.election_timeout_ms == 300
    assert settings.cluster.heartbeat_interval_ms == 50
    assert settings.cluster.snapshot_interval == 8
    assert settings.peers == ("127.0.0.1:1", "127.0.0.1:2")


def test_an_absent_default_file_gives_one_notice(tmp_path: Path, monkeypatch: Any) -> None:
    """Without the default file, the defaults apply and one notice says so."""
    monkeypatch.chdir(tmp_path)
    notices: list[str] = []
    router(notify=notices.append)
    assert len(notices) == 1
    assert "config/router.yaml" in notices[0]


def test_a_present_default_file_is_read(tmp_path: Path, monkeypatch: Any) -> None:
    """`config/router.yaml` is read by default."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "config").mkdir()
    (tmp_path / "config/router.yaml").write_text("node_id: 9\n")
    notices: list[str] = []
    assert router(environ={}, notify=notices.append).node_id == 9
    assert notices == []


def test_an_absent_file_that_was_named_is_an_error(tmp_path: Path) -> None:
    """A typo in `-c` must not start a router with defaults."""
    with pytest.raises(FileUnreadable, match="No such file"):
        router(file=tmp_path / "absent.yaml")
    with pytest.raises(FileUnreadable, match="directory"):
        router(file=tmp_path)


@pytest.mark.parametrize(
    ("text", "line", "problem"),
    [
        ("clster: {}\n", 1, "did you mean 'cluster'?"),
        ("cluster:\n  election_timeout: 5\n", 2, "did you mean 'election_timeout_ms'?"),
        ("cluster:\n  election_timeout_ms: fast\n", 2, "'fast' is not a whole number"),
        ("buffer:\n  max_per_stage: 1\n  backpressure_threshold: 80\n", 3, "the maximum is 1"),
        ("cluster:\n  heartbeat_interval_ms: 200\n", 1, "at least twice"),
        ("node_id: 0\n", 1, "too small"),
        ("insecure: yes\n", 1, "expected true or false"),
        ("cluster: 5\n", 1, "expected a mapping"),
        ("listen_addr: 0.0.0.0:50051\n", 0, "set advertise_addr"),
        ("peers: [a]\n", 1, "not host:port"),
        ("- a\n", 1, "settings must be a mapping"),
        ("log: {level: loud}\n", 1, "is not one of: debug, info, warning, error"),
        ("registry:\n  sidecar_lease_secs: 6\n", 1, "at least twice"),
    ],
)
def test_a_mistake_in_the_file_has_file_and_line(
    tmp_path: Path, text: str, line: int, problem: str
) -> None:
    """An error has its file and line, or names the process if it concerns no single key."""
    path = tmp_path / "r.yaml"
    path.write_text(text)
    environ = {} if text.startswith("node_id") else {"CONVEYOR_NODE_ID": "1"}
    with pytest.raises(SettingsRefused) as caught:
        router(file=path, environ=environ)
    (found,) = problems(caught)
    assert problem in found
    assert found.startswith(f"{path}:{line}: " if line else "router settings: ")


@pytest.mark.parametrize("text", ["a: [", "a: 1\na: 2\n", "a: 1\n---\nb: 2\n"])
def test_a_file_that_is_no_settings_text(tmp_path: Path, text: str) -> None:
    """Invalid YAML, duplicate keys and a second document are rejected with the line."""
    path = tmp_path / "r.yaml"
    path.write_text(text)
    with pytest.raises(YamlRefused, match=r"r\.yaml:\d+:\d+"):
        router(file=path)


def test_a_section_without_keys_is_the_default(tmp_path: Path) -> None:
    """A section whose keys are all commented out keeps its defaults."""
    path = tmp_path / "r.yaml"
    path.write_text("cluster:\n  # election_timeout_ms: 300\n")
    assert router(file=path).cluster.election_timeout_ms == 300


def test_an_override_of_a_broken_section_does_not_hide_it(tmp_path: Path) -> None:
    """An invalid section is reported even if a variable overrides one of its keys."""
    path = tmp_path / "r.yaml"
    path.write_text("cluster: 5\n")
    environ = {"CONVEYOR_NODE_ID": "1", "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "7"}
    with pytest.raises(SettingsRefused, match="expected a mapping"):
        router(file=path, environ=environ)


@pytest.mark.parametrize(
    ("variable", "problem"),
    [
        ("CONVEYOR_CLUSTER__ELECTION_TIMEOUT", "'CONVEYOR_CLUSTER__ELECTION_TIMEOUT_MS'"),
        ("CONVEYOR_CLUTSER__ELECTION_TIMEOUT_MS", "unknown settings section"),
        ("CONVEYOR_XYZZY__PLUGH", "unknown settings section"),
        ("CONVEYOR_LISTEN_ADR", "'CONVEYOR_LISTEN_ADDR'"),
    ],
)
def test_an_unknown_variable_is_refused(variable: str, problem: str) -> None:
    """An unknown variable is rejected, with a suggestion if a known one is similar."""
    with pytest.raises(SettingsRefused) as caught:
        router(environ={"CONVEYOR_NODE_ID": "1", variable: "5"})
    (found,) = problems(caught)
    assert found.startswith(f"environment variable {variable}: ")
    assert problem in found


def test_variables_of_others_are_left_alone() -> None:
    """`CONVEYOR_` variables of Kubernetes, the sidecar and the CLI are ignored."""
    environ = {
        "CONVEYOR_NODE_ID": "1",
        "CONVEYOR_ROUTER_SERVICE_HOST": "10.0.0.1",
        "CONVEYOR_ROUTER_PORT": "tcp://10.0.0.1:50051",
        "CONVEYOR_ROUTER_PORT_50051_TCP_ADDR": "10.0.0.1",
        "CONVEYOR_ENDPOINT": "localhost:50051",
        "CONVEYOR_DISCOVERY__INTERVAL_MS": "500",
        "CONVEYOR_VERSION": "0.1.0",
        "CONVEYOR_HOME": "/opt/conveyor",
        "UNRELATED": "x",
    }
    assert router(environ=environ).node_id == 1


def test_a_mistake_in_a_variable_or_flag_names_it() -> None:
    """All errors are reported together, each with its variable or flag."""
    environ = {"CONVEYOR_NODE_ID": "one", "CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL": "0"}
    with pytest.raises(SettingsRefused) as caught:
        router(environ=environ, flags={"listen_addr": "50051"})
    assert problems(caught) == [
        "environment variable CONVEYOR_NODE_ID: node_id: 'one' is not a whole number",
        "--listen-addr: listen_addr: '50051' is not host:port",
        "environment variable CONVEYOR_CLUSTER__SNAPSHOT_INTERVAL: cluster.snapshot_interval: "
        "'0' is too small; the minimum is 1",
    ]


def test_a_missing_node_id_says_how_to_give_it() -> None:
    """The error for a missing node ID names the flag, the variable and the key."""
    with pytest.raises(SettingsRefused, match=r"--node-id, CONVEYOR_NODE_ID or node_id"):
        router(environ={})


def test_two_servers_need_two_ports() -> None:
    """Two servers on one address are rejected before binding, unless the port is 0."""
    with pytest.raises(SettingsRefused, match=r"listen_addr and raft_addr are both 127\.0\.0\.1:5"):
        router(flags={"listen_addr": "127.0.0.1:5", "raft_addr": "127.0.0.1:5"})
    router(flags={"listen_addr": "127.0.0.1:0", "raft_addr": "127.0.0.1:0"})


def test_settings_become_a_raft_config() -> None:
    """The election timeout ranges from one to two times the setting; addresses carry over."""
    config = router(flags={"advertise_addr": "router-1:50051"}).raft_config()
    assert (config.election_timeout_min_ms, config.election_timeout_max_ms) == (300, 600)
    assert config.heartbeat_interval_ms == 100
    assert (config.snapshot_interval_entries, config.snapshot_trailing_entries) == (10_000, 1_000)
    often = router(flags={"cluster.snapshot_interval": 50}).raft_config()
    assert (often.snapshot_interval_entries, often.snapshot_trailing_entries) == (50, 5)
    assert (config.snapshot_spared_entries, often.snapshot_spared_entries) == (10_000, 50)
    assert config.listen_address == "127.0.0.1:50052"
    assert config.client_address == "router-1:50051"
    moved = router(flags={"cluster.accept_copied_data": "true"}).raft_config()
    assert (config.accept_copied_data, moved.accept_copied_data) == (False, True)


def test_the_sidecars_variables_and_defaults() -> None:
    """Each variable has the name and the default that the specification gives it."""
    settings = sidecar()
    assert settings.sidecar_id is None
    assert settings.pod_name == "unknown"
    assert settings.namespace == "default"
    assert settings.cluster_endpoint == ("localhost:50051",)
    assert settings.grpc_port == 9091
    assert settings.discovery_ports == range(50051, 50061)
    assert settings.heartbeat_interval_secs == 5
    assert settings.data_directory == Path("./data/sidecar-9091")
    assert settings.listen_address == "127.0.0.1:9091"
    assert settings.metrics_address is None
    settings = sidecar(
        SIDECAR_ID="sidecar-pod-abc",
        POD_NAME="my-pod",
        NAMESPACE="team",
        CLUSTER_ENDPOINT="conveyor-router:50051,127.0.0.1:50061",
        GRPC_PORT="9092",
        DISCOVERY_START_PORT="6000",
        DISCOVERY_END_PORT="6000",
        HEARTBEAT_INTERVAL_SECS="0.5",
        ADVERTISE_ADDRESS="10.0.0.9",
        METRICS_PORT="9100",
        CONVEYOR_DATA_DIR="/var/lib/conveyor",
        CONVEYOR_DISCOVERY__INTERVAL_MS="500",
        CONVEYOR_DATA_PLANE__RETAINED_BYTES_MAX="4MiB",
    )
    assert settings.sidecar_id == "sidecar-pod-abc"
    assert settings.cluster_endpoint == ("conveyor-router:50051", "127.0.0.1:50061")
    assert settings.discovery_ports == range(6000, 6001)
    assert settings.data_directory == Path("/var/lib/conveyor")
    assert settings.metrics_address == "127.0.0.1:9100"
    assert settings.discovery.interval_ms == 500
    assert settings.data_plane.retained_bytes_max == 4 << 20


@pytest.mark.parametrize(
    ("environ", "problem"),
    [
        ({"GRPC_PORT": "http"}, "environment variable GRPC_PORT: grpc_port"),
        ({"GRPC_PORT": "70000"}, "too large"),
        (
            {"CLUSTER_ENDPOINT": ""},
            "CLUSTER_ENDPOINT: cluster_endpoint: 0 given; the minimum is 1",
        ),
        ({"CLUSTER_ENDPOINT": "router"}, "not host:port"),
        ({"DISCOVERY_END_PORT": "50000"}, "must not be lower than DISCOVERY_START_PORT"),
        ({"DISCOVERY_END_PORT": "51075"}, "more than 1024 ports"),
        ({"HEARTBEAT_INTERVAL_SECS": "0"}, "too small"),
        ({"SIDECAR_ID": "Sidecar 1"}, "is not a valid name"),
        ({"CONVEYOR_DATA_DR": "x"}, "did you mean 'CONVEYOR_DATA_DIR'"),
    ],
)
def test_a_mistake_in_the_sidecars_variables(environ: dict[str, str], problem: str) -> None:
    """An invalid value is rejected, with the variable's name if a single one is at fault."""
    with pytest.raises(SettingsRefused) as caught:
        load_settings(SidecarSettings, environ=environ)
    assert problem in "\n".join(problems(caught))


def announced(name: str, protocol: str) -> dict[str, str]:
    """Return what Kubernetes sets in every pod of the namespace for a Service."""
    word = name.upper().replace("-", "_")
    port = f"{word}_PORT_9090_{protocol.upper()}"
    return {
        f"{word}_SERVICE_HOST": "10.0.0.1",
        f"{word}_SERVICE_PORT": "9090",
        f"{word}_SERVICE_PORT_WEB": "9090",
        f"{word}_PORT": f"{protocol}://10.0.0.1:9090",
        port: f"{protocol}://10.0.0.1:9090",
        f"{port}_PROTO": protocol,
        f"{port}_PORT": "9090",
        f"{port}_ADDR": "10.0.0.1",
    }


@pytest.mark.parametrize("protocol", ["tcp", "udp", "sctp"])
@pytest.mark.parametrize("model", [RouterSettings, SidecarSettings])
def test_services_that_kubernetes_announces_are_no_settings(
    model: type[RouterSettings] | type[SidecarSettings], protocol: str
) -> None:
    """Variables that Kubernetes sets for a Service are ignored, however it is named."""
    known = {*variables(RouterSettings), *variables(SidecarSettings)}
    names = {variable.removesuffix("_PORT").lower().replace("_", "-") for variable in known}
    names |= {"conveyor", "conveyor-grpc", "conveyor-listen", "conveyor-cluster--x", "conveyor--a"}
    environ = {"CONVEYOR_NODE_ID": "1"}
    plain = load_settings(model, environ=environ)
    for name in names:
        environ |= announced(name, protocol)
    assert load_settings(model, environ=environ) == plain


@pytest.mark.parametrize(
    ("variable", "meant"),
    [("CONVEYOR_GRPC_PORT", "GRPC_PORT"), ("CONVEYOR_CLUSTER_ENDPOINTS", "CLUSTER_ENDPOINT")],
)
def test_a_prefix_too_many_is_named(variable: str, meant: str) -> None:
    """A sidecar variable with a needless `CONVEYOR_` prefix is reported; unrelated ones are not."""
    with pytest.raises(SettingsRefused, match=f"{variable}: .*did you mean '{meant}'"):
        load_settings(SidecarSettings, environ={variable: "9092"})
    others = {"CONVEYOR_NODE_NAME": "a", "CONVEYOR_RAFT_ENDPOINT": "a:1", "CONVEYOR_VERSION": "1"}
    load_settings(SidecarSettings, environ=others)


def test_a_path_may_begin_with_the_home_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`~` is expanded, unless an earlier release created a directory with that literal name."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "home").mkdir()
    (tmp_path / "home/r.yaml").write_text("node_id: 1\ndata_dir: ~/data\n")
    assert router(file="~/r.yaml", environ={}).data_dir == tmp_path / "home/data"
    environ = {"CONVEYOR_DATA_DIR": "~/data", "CONVEYOR_DISCOVERY__SOCKETS": "~"}
    settings = load_settings(SidecarSettings, environ=environ)
    assert settings.data_directory == tmp_path / "home/data"
    assert settings.discovery.sockets == tmp_path / "home"
    (tmp_path / "~/data").mkdir(parents=True)
    assert router(file="~/r.yaml", environ={}).data_dir == Path("~/data")
    with pytest.raises(SettingsRefused, match="cannot expand ~nobody-here"):
        load_settings(SidecarSettings, environ={"CONVEYOR_DATA_DIR": "~nobody-here/data"})
    with pytest.raises(FileUnreadable, match="cannot expand ~nobody-here"):
        router(file="~nobody-here/r.yaml")


def test_every_setting_has_a_variable_of_its_own() -> None:
    """No two settings of a process share a variable."""
    for model in (RouterSettings, SidecarSettings):
        known = variables(model)
        assert len(set(known.values())) == len(known)


@pytest.mark.parametrize("address", ["127.0.0.1:1", "127.9.9.9:1", "localhost:1", "[::1]:1"])
def test_loopback_may_be_bound(address: str) -> None:
    assert is_loopback(address)
    check_bind(address, insecure=False)


@pytest.mark.parametrize("address", ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "router:1"])
def test_anything_else_needs_consent(address: str) -> None:
    """Binding beyond loopback without certificates requires `CONVEYOR_INSECURE`."""
    with pytest.raises(InsecureBindRefused, match="CONVEYOR_INSECURE=true"):
        check_bind(address, insecure=False)
    check_bind(address, insecure=True)


def test_both_processes_check_all_they_bind() -> None:
    """Every listen address is checked, and an insecure sidecar binds all interfaces."""
    for name in ("listen_addr", "raft_addr", "metrics.listen_addr", "health.listen_addr"):
        flags = {name: "10.0.0.1:50051"}
        with pytest.raises(InsecureBindRefused):
            router(flags=flags).check_binds()
        router(flags={**flags, "insecure": "true"}).check_binds()
    router().check_binds()
    sidecar().check_binds()
    with pytest.raises(InsecureBindRefused):
        sidecar(LISTEN_HOST="0.0.0.0").check_binds()
    opened = sidecar(CONVEYOR_INSECURE="true")
    opened.check_binds()
    assert opened.listen_address == "0.0.0.0:9091"


def test_all_errors_are_of_one_tree() -> None:
    """Every configuration error is a `ConfigError`."""
    for error in (FileUnreadable, YamlRefused, SettingsRefused, InsecureBindRefused):
        assert issubclass(error, ConfigError)


@pytest.mark.parametrize(
    "own",
    [
        {"CONVEYOR_DATA_DIR": "{0}/sidecar"},
        {"CONVEYOR_DATA_DIR": "{0}"},
        {"CONVEYOR_JOIN": "@{0}/join/../token"},
        {"CONVEYOR_LOCAL_TOKEN": "@{0}/token"},
        {"CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN": "{0}/token"},
    ],
)
def test_manifests_do_not_reach_what_is_the_sidecars_own(
    own: dict[str, str], tmp_path: Path
) -> None:
    """The secrets directory must not contain the sidecar's own data or tokens."""
    folder = tmp_path / "secrets"
    environ = {name: value.format(folder) for name, value in own.items()}
    with pytest.raises(SettingsRefused, match="private to the sidecar"):
        sidecar(CONVEYOR_SECRETS_DIR=str(folder), **environ)
    assert sidecar(CONVEYOR_SECRETS_DIR=str(tmp_path / "others"), **environ).secrets_dir
