"""A Compose file with three routers and the project."""

from __future__ import annotations

from typing import Any

from conveyor_cli.deploy.volume import PARTS, SIDECAR
from conveyor_cli.generate import processes
from conveyor_cli.generate.blueprint import Blueprint
from conveyor_cli.generate.processes import APPLY, NODES, PREPARE, STOP_S, Layout, Process
from conveyor_cli.generate.shared_files import as_yaml, image_files, rendered, shared_files
from conveyor_cli.inject.sidecar_container import TMP_DIRECTORY

Data = dict[str, Any]

MIGRATE = "docker compose run --rm -T prepare conveyor migrate"
_ROUTERS = [f"router-{node}" for node in NODES]
_LAYOUT = Layout(
    routers=",".join(f"{router}:50051" for router in _ROUTERS),
    authority=processes.authority_at("/ca/ca.pem", "/ca/ca-key.pem"),
)
_STARTED = {"condition": "service_started"}
_COMPLETED = {"condition": "service_completed_successfully"}
_HEADER = b"""\
# Put your changes in compose.override.yaml. The service `network` holds the loopback interface that
# the sidecar shares with the project's processes, so that each of them can restart alone.
"""


def compose_files(blueprint: Blueprint) -> dict[str, bytes]:
    """Return all files, by their paths in the output."""
    create = ["sh", "-c", "test -e /ca/ca-key.pem || conveyor authority /ca"]
    services = {
        "authority": _container("router", create) | {"restart": "no", "volumes": ["ca:/ca"]},
        **{f"router-{node}": _router(blueprint, node) for node in NODES},
        "network": _container("router", ["sleep", "infinity"]),
        **_project(blueprint),
    }
    volumes: Data = {name: {} for name in ("ca", "shared", *_ROUTERS, *PARTS, "sockets")}
    document = {"name": blueprint.name, "services": services, "volumes": volumes}
    return {
        **shared_files(blueprint, MIGRATE),
        **image_files(),
        "compose.yaml": _HEADER + as_yaml(document).replace(b"$", b"$$"),
        "README.md": rendered("compose.md", name=blueprint.name, migrate=MIGRATE),
    }


def _container(image: str, command: list[str]) -> Data:
    return {
        "build": {"context": ".", "dockerfile": "Containerfile", "target": image},
        "command": command,
        "init": True,
        "restart": "unless-stopped",
        "stop_grace_period": f"{STOP_S}s",
        "read_only": True,
        "cap_drop": ["ALL"],
        "security_opt": ["no-new-privileges:true"],
        "logging": {"driver": "local"},  # Unlike the default driver, it rotates its files.
    }


def _router(blueprint: Blueprint, node: int) -> Data:
    name = f"router-{node}"
    directories = [f"{one}:{one}" for one in blueprint.checkpoints if one.startswith("/")]
    return _container("router", ["conveyor-router"]) | {
        "working_dir": "/shared",
        "environment": {
            "CONVEYOR_NODE_ID": str(node),
            "CONVEYOR_PEERS": ",".join(f"{router}:50052" for router in _ROUTERS),
            "CONVEYOR_LISTEN_ADDR": "0.0.0.0:50051",
            "CONVEYOR_ADVERTISE_ADDR": f"{name}:50051",
            "CONVEYOR_RAFT_ADDR": "0.0.0.0:50052",
            "CONVEYOR_ADVERTISE_RAFT_ADDR": f"{name}:50052",
            "CONVEYOR_METRICS__LISTEN_ADDR": "0.0.0.0:9100",
            "CONVEYOR_DATA_DIR": "/data/router",
            "CONVEYOR_IDENTITY": "/data/login",
            **processes.checkpoint_variables(blueprint, "/shared"),
            **_LAYOUT.authority,
        },
        "env_file": _env_file("routers.env"),
        "volumes": [f"{name}:/data", "shared:/shared", "ca:/ca:ro", TMP_DIRECTORY, *directories],
        "depends_on": {"authority": _COMPLETED},
        "healthcheck": _healthcheck(9100),
    }


def _project(blueprint: Blueprint) -> dict[str, Data]:
    prepare = _process(processes.prepare(_LAYOUT), "ca:/ca:ro") | {
        "restart": "no",
        "depends_on": dict.fromkeys(_ROUTERS, _STARTED),
    }
    joined = {"network_mode": "service:network", "depends_on": {PREPARE: _COMPLETED}}
    services = {one.name: _process(one) | joined for one in processes.services(blueprint, _LAYOUT)}
    secrets = [f"./secrets:{_LAYOUT.secrets}:ro"] if blueprint.secret_files else []
    sidecar = _process(processes.sidecar(blueprint, _LAYOUT), *secrets) | joined
    # The sidecar stops first, so that records drain while the services run.
    sidecar["depends_on"] = {PREPARE: _COMPLETED, **dict.fromkeys(services, _STARTED)}
    sidecar["healthcheck"] = _healthcheck(_LAYOUT.metrics_port)
    apply = _process(processes.apply(_LAYOUT)) | {
        "restart": "on-failure",
        "depends_on": {SIDECAR: _STARTED},
    }
    return {PREPARE: prepare, **services, SIDECAR: sidecar, APPLY: apply}


def _process(process: Process, *volumes: str) -> Data:
    own = [f"{part}:{_LAYOUT.data}/{part}" for part in process.parts]
    return _container("project", list(process.command)) | {
        "working_dir": f"{_LAYOUT.data}/{process.parts[0]}",
        "environment": process.variables,
        "env_file": _env_file("project.env"),
        "volumes": [*own, f"sockets:{_LAYOUT.sockets}", TMP_DIRECTORY, *volumes],
    }


def _env_file(name: str) -> list[Data]:
    """Refer to a file whose values are literal, so that a password may contain a dollar sign."""
    return [{"path": name, "required": False, "format": "raw"}]


def _healthcheck(port: int) -> Data:
    probe = (
        f"import http.client as h; c = h.HTTPConnection('127.0.0.1:{port}'); "
        "c.request('GET', '/readyz'); exit(c.getresponse().status != 200)"
    )
    return {"test": ["CMD", "python", "-c", probe], "interval": "10s", "start_period": "2m"}
