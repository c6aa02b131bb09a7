"""The commands and settings of a deployment's processes, for any platform."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from conveyor_cli.deploy.release import POLICY
from conveyor_cli.deploy.volume import CONNECTORS, CONTAINER_DATA, PARTS, PROJECT, RECORDS, SIDECAR
from conveyor_cli.generate.blueprint import Blueprint
from conveyor_cli.inject.sidecar_container import SECRETS_DIRECTORY

STOP_S = 40
"""Each process drains for up to 25 seconds, and then commits and closes its files."""
NODES = (1, 2, 3)
PREPARE, APPLY = "prepare", "apply"


@dataclass(frozen=True, slots=True)
class Process:
    """A process of the project.

    Attributes:
        name: Its name, which is unique in the deployment.
        command: A Conveyor program and its arguments.
        variables: Its settings, none of which is secret.
        parts: The subdirectories of the volume that it may access. It runs in the first.
    """

    name: str
    command: Sequence[str]
    variables: dict[str, str]
    parts: Sequence[str]


@dataclass(frozen=True, slots=True)
class Layout:
    """Where a platform puts things. The defaults are those of containers."""

    routers: str
    authority: dict[str, str]
    """The variables that name the files of the certificate authority, if there is one."""
    data: str = CONTAINER_DATA
    release: str = "/opt/release"
    sockets: str = "/run/conveyor"
    secrets: str = SECRETS_DIRECTORY
    sidecar_port: int = 9091
    metrics_port: int = 9101


def authority_at(certificate: str, key: str) -> dict[str, str]:
    """Return the variables for a certificate authority."""
    return {"CONVEYOR_SECURITY__CA": certificate, "CONVEYOR_SECURITY__CA_KEY": key}


def prepare(layout: Layout) -> Process:
    """Return the step that must complete before the other processes start."""
    variables = {"CONVEYOR_DEPLOYMENT_DATA": layout.data}
    command = ["conveyor", "prepare", layout.release, f"--routers={layout.routers}"]
    return Process(PREPARE, command, variables | layout.authority, PARTS)


def apply(layout: Layout) -> Process:
    """Return the step that applies the manifests while the other processes run."""
    command = [*prepare(layout).command, "--apply"]
    return Process(APPLY, command, {"CONVEYOR_DEPLOYMENT_DATA": layout.data}, [RECORDS])


def sidecar(blueprint: Blueprint, layout: Layout) -> Process:
    """Return the sidecar. It scans only its own port, so it discovers services by socket alone."""
    ports = ("GRPC_PORT", "DISCOVERY_START_PORT", "DISCOVERY_END_PORT")
    variables = {
        "SIDECAR_ID": blueprint.name,
        "POD_NAME": blueprint.name,
        "NAMESPACE": blueprint.namespace,
        "CLUSTER_ENDPOINT": layout.routers,
        **dict.fromkeys(ports, str(layout.sidecar_port)),
        "METRICS_PORT": str(layout.metrics_port),
        "CONVEYOR_INSECURE": "false",
        "CONVEYOR_DATA_DIR": f"{layout.data}/{SIDECAR}",
        "CONVEYOR_DISCOVERY__SOCKETS": layout.sockets,
        **({"CONVEYOR_SECRETS_DIR": layout.secrets} if blueprint.secret_files else {}),
    }
    return Process(SIDECAR, ["conveyor-sidecar"], variables, [SIDECAR])


def services(blueprint: Blueprint, layout: Layout) -> list[Process]:
    """Return the project's programs and its connector host."""
    found = [
        Process(
            name,
            ["conveyor", "serve", program, f"--socket={layout.sockets}/{name}"],
            {"SIDECAR_ENDPOINT": f"127.0.0.1:{layout.sidecar_port}", "PYTHONUNBUFFERED": "1"},
            [PROJECT],
        )
        for name, program in blueprint.programs.items()
    ]
    if blueprint.has_connectors:
        command = [
            "conveyor-connectors",
            f"--policy={layout.release}/{POLICY}",
            f"--sockets={layout.sockets}",
            f"--state={layout.data}/{CONNECTORS}",
            f"--namespace={blueprint.namespace}",
        ]
        found.append(Process(CONNECTORS, command, {"PYTHONUNBUFFERED": "1"}, [PROJECT, CONNECTORS]))
    return found


def checkpoint_variables(blueprint: Blueprint, shared: str) -> dict[str, str]:
    """Return the routers' checkpoint settings, given the directory that they share, if any."""
    locations = blueprint.checkpoints or (["checkpoints"] if shared else [])
    variables = {
        "CONVEYOR_CHECKPOINTS__LOCATIONS": ",".join(locations),
        "CONVEYOR_CHECKPOINTS__BASE_DIR": shared,
    }
    return {name: value for name, value in variables.items() if value}
