"""Units and an installation script for systemd."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from conveyor_cli.deploy.volume import PARTS, SIDECAR
from conveyor_cli.generate import processes
from conveyor_cli.generate.blueprint import Blueprint
from conveyor_cli.generate.processes import APPLY, NODES, PREPARE, STOP_S, Layout, Process
from conveyor_cli.generate.shared_files import PYTHON, rendered, shared_files

CLIENT, RAFT, METRICS, DASHBOARD = 0, 10, 20, 30
"""The offsets from the base port. A router adds its node ID, and the sidecar nothing."""
_RESTART = ("Type=exec", "Restart=always", "RestartSec=2")
_STEPS = {
    PREPARE: ("Type=oneshot", "RemainAfterExit=yes"),
    APPLY: ("Type=exec", "RemainAfterExit=yes", "Restart=on-failure", "RestartSec=10"),
}


class Systemd:
    """A deployment whose routers are on the given hosts, or all on loopback if there are none."""

    def __init__(self, blueprint: Blueprint, hosts: Sequence[str], port: int) -> None:
        if hosts:
            blueprint.require_s3_checkpoints()
        self._blueprint, self._hosts, self._port = blueprint, hosts, port
        self._prefix = prefix = f"conveyor-{blueprint.name}"
        self._layout = Layout(
            routers=",".join(self._address(node, CLIENT) for node in NODES),
            authority=processes.authority_at("%d/ca.pem", "%d/ca-key.pem") if hosts else {},
            data=f"/var/lib/{prefix}",
            release=f"/opt/{prefix}/release",
            sockets=f"/run/{prefix}",
            secrets=f"/etc/{prefix}/secrets",
            sidecar_port=port + CLIENT,
            metrics_port=port + METRICS,
        )

    def files(self) -> dict[str, bytes]:
        """Return all files, by their paths in the output."""
        blueprint, layout, prefix = self._blueprint, self._layout, self._prefix
        services = processes.services(blueprint, layout)
        project = [processes.prepare(layout), *services, processes.sidecar(blueprint, layout)]
        project.append(processes.apply(layout))
        units = {self._unit(one.name): self._project_unit(one, services) for one in project}
        migrate = f"sudo /opt/{prefix}/migrate"
        values = {
            "name": blueprint.name,
            "prefix": prefix,
            "python": PYTHON,
            "routers": layout.routers,
            "dashboard": self._port + DASHBOARD + 1,
            "units": " ".join(units),
            "roles": "" if self._hosts else "router-1 router-2 router-3 project",
        }
        units |= {self._unit(f"router-{node}"): self._router_unit(node) for node in NODES}
        units[f"{prefix}.target"] = rendered("systemd.target", **values)
        readme = "systemd-hosts.md" if self._hosts else "systemd.md"
        return shared_files(blueprint, migrate) | {
            **{f"units/{name}": content for name, content in units.items()},
            "install.sh": rendered("systemd-install.sh", **values),
            "migrate": rendered("systemd-migrate.sh", **values),
            "sysusers.conf": rendered("sysusers.conf", **values),
            "tmpfiles.conf": rendered("tmpfiles.conf", **values),
            "README.md": rendered(readme, hosts=", ".join(self._hosts), **values),
        }

    def _unit(self, name: str) -> str:
        return f"{self._prefix}-{name}.service"

    def _address(self, node: int, offset: int) -> str:
        return (
            f"{self._hosts[node - 1] if self._hosts else '127.0.0.1'}:{self._port + offset + node}"
        )

    def _router_unit(self, node: int) -> bytes:
        prefix = self._prefix
        home = f"/var/lib/{prefix}-routers"
        variables = {
            "CONVEYOR_NODE_ID": str(node),
            "CONVEYOR_PEERS": ",".join(self._address(one, RAFT) for one in NODES),
            "CONVEYOR_LISTEN_ADDR": self._address(node, CLIENT),
            "CONVEYOR_RAFT_ADDR": self._address(node, RAFT),
            "CONVEYOR_METRICS__LISTEN_ADDR": self._address(node, METRICS),
            "CONVEYOR_DASHBOARD__LISTEN_ADDR": f"127.0.0.1:{self._port + DASHBOARD + node}",
            "CONVEYOR_DATA_DIR": f"{home}/{node}",
            "TMPDIR": "/var/tmp",  # noqa: S108 - private to the unit, and on disk
            **processes.checkpoint_variables(self._blueprint, "" if self._hosts else home),
            **self._layout.authority,
        }
        writable = [home, *(one for one in self._blueprint.checkpoints if one.startswith("/"))]
        service = [
            *_RESTART,
            f"User=routers-{self._blueprint.name}",
            f"WorkingDirectory={home}",
            f"ExecStart=/opt/{prefix}/router/bin/conveyor-router",
            *self._environment(variables, "routers"),
            f"ReadWritePaths={' '.join(map(_quoted, writable))}",
        ]
        install = b"\n[Install]\nWantedBy=multi-user.target\n"
        return self._rendered(f"router {node}", [], service) + install

    def _project_unit(self, process: Process, services: Sequence[Process]) -> bytes:
        prefix, layout = self._prefix, self._layout
        unit = [f"PartOf={prefix}.target"]
        hidden = [f"{layout.data}/{part}" for part in PARTS if part not in process.parts]
        if process.name == PREPARE:
            routers = " ".join(self._unit(f"router-{node}") for node in NODES)
            unit += [f"Wants={routers}", f"After={routers}"]
        else:
            unit += [f"Requires={self._unit(PREPARE)}", f"After={self._unit(PREPARE)}"]
        if process.name == SIDECAR:
            unit.append("# The sidecar stops first, so that records drain while the services run.")
            unit += [f"After={self._unit(one.name)}" for one in services]
        else:
            hidden.append(layout.secrets)
        command = " ".join(_quoted(word).replace("$", "$$") for word in process.command)
        service = [
            *_STEPS.get(process.name, _RESTART),
            f"User={prefix}",
            f"WorkingDirectory={layout.data}/{process.parts[0]}",
            f"ExecStart=/opt/{prefix}/project/bin/{command}",
            *self._environment(process.variables, "project"),
            f"ReadWritePaths={layout.data} {layout.sockets}",
            f"InaccessiblePaths={' '.join(hidden)}",
        ]
        return self._rendered(process.name, unit, service)

    def _environment(self, variables: Mapping[str, str], file: str) -> list[str]:
        lines = [f"EnvironmentFile=/etc/{self._prefix}/{file}.env"]
        for name, value in variables.items():
            if name in self._layout.authority:
                credential = value.removeprefix("%d/")
                lines.append(f"LoadCredential={credential}:/etc/{self._prefix}/ca/{credential}")
                lines.append(f"Environment={name}={value}")
            else:
                lines.append(f"Environment={_quoted(f'{name}={value}')}")
        return lines

    def _rendered(self, role: str, unit: Sequence[str], service: Sequence[str]) -> bytes:
        return rendered(
            "systemd.service",
            description=f"Conveyor {self._blueprint.name}: {role}",
            unit="".join(f"{line}\n" for line in unit),
            service="\n".join(service),
            stop=STOP_S,
        )


def _quoted(word: str) -> str:
    """Quote a word for a unit file, in which a percent sign starts a specifier."""
    if re.fullmatch(r"[\w/=:,.-]+", word):
        return word
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "%": "%%"})
    return f'"{word.translate(escapes)}"'
