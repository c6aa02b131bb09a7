"""A secured cluster loses the disks of all its routers, and recovers as the manual says."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from harness.apps import app
from harness.obedient_nodes import free_addresses
from harness.typed_pages import section, type_in

from conveyor_cli.processes import program

PAGE = "docs/disaster-recovery.md"
NO_PORTS = {"no port": ""}
"""The page has no address to replace."""
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: NAME}
spec: {source: numbers, sink: append}
"""


class Site:
    """The processes of a secured cluster on loopback, with their files in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        addresses = free_addresses(8)
        self.clients, self.rafts = addresses[:3], addresses[3:6]
        self.service_ports = [one.rpartition(":")[2] for one in addresses[6:]]

    def environment(self, **variables: str) -> dict[str, str]:
        return {k: v for k, v in os.environ.items() if not k.startswith("CONVEYOR")} | variables

    def start(self, name: str, command: list[str], **variables: str) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.environment(**variables),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def router(self, number: int, *flags: str, **variables: str) -> None:
        command = [program("conveyor-router"), f"--node-id={number}", f"--data-dir=data{number}"]
        command += [f"--listen-addr={self.clients[number - 1]}"]
        command += [f"--raft-addr={self.rafts[number - 1]}", *flags]
        self.start(f"router{number}", command, **variables)

    def sidecar(self, name: str, port: str, **variables: str) -> None:
        self.start(
            name,
            [program("conveyor-sidecar")],
            SIDECAR_ID=name,
            GRPC_PORT="0",
            CLUSTER_ENDPOINT=",".join(self.clients),
            CONVEYOR_DATA_DIR=name,
            CONVEYOR_JOIN="@token",
            DISCOVERY_START_PORT=port,
            DISCOVERY_END_PORT=port,
            **variables,
        )

    def run(self, command: str, user: str = "ann") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [program("conveyor"), *shlex.split(command)],
            cwd=self.directory,
            env=self.environment(CONVEYOR_IDENTITY=user),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def conveyor(self, command: str, user: str = "ann") -> str:
        """Repeat a command until it succeeds, and return its output."""
        results = []
        self.until(lambda: results.append(self.run(command, user)) or not results[-1].returncode)
        return results[-1].stdout.strip()

    def until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + 120
        while not condition():
            logs = [
                f"{one.name}\n{one.read_text()[-2000:]}" for one in self.directory.glob("*.log")
            ]
            assert time.monotonic() < deadline, "\n".join(logs)
            time.sleep(0.3)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def lose_routers(self) -> None:
        for name in [name for name in self.processes if name.startswith("router")]:
            self.kill(name)
            shutil.rmtree(self.directory / name.replace("router", "data"))

    def sidecars(self) -> set[str]:
        listed = json.loads(self.conveyor("get sidecars -o json"))["items"]
        return {one["id"] for one in listed}

    def access(self) -> dict[str, str]:
        listed = json.loads(self.conveyor("access -o json"))["items"]
        return {one["name"]: one["status"] for one in listed}

    def complete(self, name: str) -> None:
        """Apply a pipeline, and wait until all its records are written."""
        (self.directory / "pipeline.yaml").write_text(PIPELINE.replace("NAME", name))
        self.conveyor("apply -f pipeline.yaml")
        self.until(lambda: "Completed" in self.conveyor(f"get pipeline {name}"))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    for name in list(made.processes):
        made.kill(name)


def new_authority(site: Site, directory: str) -> dict[str, str]:
    site.conveyor(f"authority {directory}")
    return {
        "CONVEYOR_SECURITY__CA": f"{directory}/ca.pem",
        "CONVEYOR_SECURITY__CA_KEY": f"{directory}/ca-key.pem",
    }


@pytest.mark.long
@pytest.mark.timeout(600)
def test_sidecars_logins_and_revocations_survive_the_loss_of_all_routers(site: Site) -> None:
    directory, (source_port, sink_port) = site.directory, site.service_ports
    site.router(1, **new_authority(site, "ca"))
    site.conveyor("login --data-dir data1 --name ann")
    token = site.conveyor("token create --router --uses 2")
    shutil.rmtree(directory / "ca")
    for number in (2, 3):
        site.router(number, f"--join={token}")
    members = f"raft members -e {site.rafts[0]} --identity data1/identity"
    site.until(lambda: site.conveyor(members).count("voter") == 3)
    for user in ("bob", "eve"):
        site.conveyor(f"login --name {user} {site.conveyor('token create --reader')}", user)
    (directory / "token").write_text(site.conveyor("token create --sidecar --uses 9"))
    site.start("source", app("numbers_source"), PORT=source_port, NUMBERS_COUNT="20")
    site.start("sink", app("append_sink"), PORT=sink_port, APPEND_OUTPUT="written")
    ports = {"reads": source_port, "writes": sink_port, "stolen": "1"}
    for name, port in ports.items():
        site.sidecar(name, port)
    site.until(lambda: site.sidecars() == set(ports))
    site.complete("before")
    written = (directory / "written").read_text().splitlines()
    positions = json.loads(site.conveyor("get positions -o json"))["items"]
    site.conveyor("revoke reader eve")
    site.conveyor("revoke sidecar stolen")
    certificates = {
        name: (directory / name / "identity/certificate.pem").read_text() for name in ports
    }

    type_in(section(PAGE, "Prepare"), directory, NO_PORTS, CONVEYOR_IDENTITY="ann")
    key = (directory / "data1/identity/authority-key.pem").read_bytes().splitlines()[1]
    assert key not in (directory / "tonight.backup").read_bytes()
    site.lose_routers()
    type_in(section(PAGE, "Recover"), directory, NO_PORTS)
    for number in (1, 2, 3):
        site.router(number)

    assert json.loads(site.conveyor("get positions -o json", "bob"))["items"] == positions
    assert "were revoked" in site.run("get pipelines", "eve").stderr
    for name in ("reads", "writes"):
        site.until(lambda name=name: site.processes[name].poll() is not None)
        site.sidecar(name, ports[name])
    site.complete("after")
    assert sorted((directory / "written").read_text().splitlines()) == sorted(2 * written)
    assert site.sidecars() == {"reads", "writes"}
    assert site.access() == {
        **dict.fromkeys(("1", "2", "3", "ann", "bob", "reads", "writes"), "active"),
        **dict.fromkeys(("eve", "stolen"), "revoked"),
    }
    for name, certificate in certificates.items():
        assert (directory / name / "identity/certificate.pem").read_text() == certificate


@pytest.mark.long
@pytest.mark.timeout(600)
def test_automatic_backups_include_the_authority(site: Site) -> None:
    saving = {
        "CONVEYOR_BACKUP__URL": str(site.directory / "kept"),
        "CONVEYOR_BACKUP__PASSPHRASE": "correct horse battery",
    }
    (site.directory / "passphrase").write_text("correct horse battery\n")

    def backups() -> list[dict]:
        return json.loads(site.conveyor("backup --list kept/ -o json"))["items"]

    site.router(1, **new_authority(site, "ca"), **saving)
    site.conveyor("login --data-dir data1 --name ann")
    site.until(backups)
    (site.directory / "late.yaml").write_text(PIPELINE.replace("NAME", "late"))
    site.conveyor("apply -f late.yaml")
    site.until(lambda: "up to their change" in site.conveyor("backup --list kept/"))
    site.until(
        lambda: any(
            b"late" in one.read_bytes() for one in (site.directory / "kept").rglob("*.json")
        )
    )
    site.lose_routers()

    site.rafts.reverse()  # the router gets another Raft address
    member = f"--node-id 1 --member 1={site.rafts[0]}"
    site.conveyor(f"restore kept/ --data-dir data1 {member} --passphrase-file passphrase")
    site.router(1, **saving)
    assert "late" in site.conveyor("get pipelines")
    site.conveyor(f"login {site.conveyor('token create --reader')}", "newcomer")
    site.until(lambda: backups()[0]["generation"] == 2)
    assert all(one["authority"] for one in backups())
    assert (
        "correct horse"
        not in site.conveyor("set router/1") + (site.directory / "router1.log").read_text()
    )


@pytest.mark.long
@pytest.mark.timeout(600)
def test_without_the_authority_a_sidecar_joins_with_a_new_token(site: Site) -> None:
    lease = {
        "CONVEYOR_REGISTRY__SIDECAR_LEASE_SECS": "4",
        "CONVEYOR_REGISTRY__SIDECAR_HEARTBEAT_SECS": "1",
    }
    site.router(1, **new_authority(site, "ca"), **lease)
    site.conveyor("login --data-dir data1 --name ann")
    (site.directory / "token").write_text(site.conveyor("token create --sidecar"))
    site.sidecar("etl", "1", WORKERS="2")
    site.until(lambda: site.sidecars() == {"etl", "etl-2"})
    taken = site.run("backup plain.backup --identity data1/identity")
    assert "does not include the certificate authority" in taken.stderr
    site.processes["etl"].terminate()
    site.processes["etl"].wait()
    site.lose_routers()

    restored = site.run("restore plain.backup --data-dir data1 --node-id 1")
    assert "does not include the certificate authority" in restored.stderr
    site.router(1, **new_authority(site, "other"), **lease)
    site.conveyor("login --data-dir data1 --name ann")
    site.until(lambda: not site.sidecars())
    (site.directory / "token").write_text(site.conveyor("token create --sidecar"))
    site.sidecar("etl", "1", WORKERS="2")
    site.until(lambda: site.sidecars() == {"etl", "etl-2"})
    site.processes["etl"].terminate()
    site.processes["etl"].wait()
