"""The host program, with real workers, called as a sidecar calls it."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
from click.testing import CliRunner

from conveyor_connectors import Policy
from conveyor_connectors.host.checks import run_check
from conveyor_connectors.host.launch import WorkerSpec
from conveyor_connectors.host.main import main
from conveyor_connectors.host.sockets import HOST_SOCKET, worker_socket
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.process.local_token import bearer
from conveyor_sdk.wire import connectors_pb2, info_pb2, record_pb2, sink_pb2
from conveyor_sdk.wire.connectors_pb2_grpc import ConnectorHostStub
from conveyor_sdk.wire.info_pb2_grpc import ServiceInfoStub
from conveyor_sdk.wire.sink_pb2_grpc import SinkStub

APPS = Path(__file__).parent / "apps"
TOKEN = "a-token-of-sufficient-length"
PASSWORD = "marked-password-4711"
ENTRIES = ("careless.sink=trial_connectors:Careless", "listed.source=trial_connectors:Listed")
CALL = {"metadata": bearer(TOKEN), "timeout": 60}


def stage(name, connector, kind=info_pb2.KIND_SINK, pipeline="default/p", **config):
    has_password = "password" in config
    return connectors_pb2.ConnectorStage(
        pipeline=pipeline,
        stage=name,
        service=name,
        connector=connector,
        kind=kind,
        config=config,
        written_config=config | ({"password": "${file:password}"} if has_password else {}),
        secrets=[config["password"]] if has_password else [],
        config_digest=f"digest-{name}",
    )


async def until(condition):
    async with asyncio.timeout(60):
        while not (result := await condition()):
            await asyncio.sleep(0.02)
    return result


async def exited(*pids):
    def is_alive(pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
        return False

    async def all_gone():
        return not any(map(is_alive, pids))

    await until(all_gone)


class Host:
    """A `conveyor-connectors` process that has the trial connectors installed."""

    def __init__(self, directory, sockets):
        self.directory, self.sockets, self.state = directory, sockets, directory / "state"
        self.log = directory / "host.log"
        (directory / "trial-1.dist-info").mkdir()
        (directory / "trial-1.dist-info/METADATA").write_text("Name: trial\nVersion: 1\n")
        entries = "\n".join(["[conveyor.connectors]", *ENTRIES])
        (directory / "trial-1.dist-info/entry_points.txt").write_text(entries)
        (directory / "policy.yaml").write_text("connectors: [careless, listed, stdout]\nread: [in]")
        self.process = self.start()

    def start(self):
        options = ["--policy=policy.yaml", f"--sockets={self.sockets}", "--state=state"]
        added = {"CONVEYOR_LOCAL_TOKEN": TOKEN, "PGPASSWORD": "of-the-host", "NAMESPACE": "default"}
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-m", "conveyor_connectors.host", *options, "--label=zone=a"],
                cwd=self.directory,
                env=os.environ | added | {"PYTHONPATH": f"{APPS}:{self.directory}"},
                stderr=log,
            )

    async def described(self, pipeline=None, when=lambda _: True):
        socket = worker_socket(self.sockets, pipeline) if pipeline else self.sockets / HOST_SOCKET

        async def answer():
            assert self.process.poll() is None, self.log.read_text()
            async with open_channel(f"unix:{socket}") as channel:
                with suppress(grpc.aio.AioRpcError):
                    request = info_pb2.DescribeRequest(accepts_no_partitions=True)
                    found = await ServiceInfoStub(channel).Describe(request, **CALL)
                    return found if when(found) else None
            return None

        return await until(answer)

    async def configure(self, *stages, **call):
        await self.described()
        async with open_channel(f"unix:{self.sockets / HOST_SOCKET}") as channel:
            request = connectors_pb2.ConfigureRequest(stages=stages)
            await ConnectorHostStub(channel).Configure(request, **CALL | call)

    def facts(self, service):
        return json.loads((self.state / f"{service}.json").read_text())


@pytest.fixture
def host(tmp_path):
    with tempfile.TemporaryDirectory() as sockets:
        running = Host(tmp_path, Path(sockets))
        yield running
        running.process.kill()
        running.process.wait()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_bad_stages_get_a_problem_each_and_no_secret_leaks(host):
    offer = (await host.described()).connectors
    problems = {one.name: one.problem for one in offer.types}
    assert (problems["careless"], dict(offer.labels)) == ("", {"zone": "a"})
    assert "policy does not allow the connector 'map'" in problems["map"]
    with pytest.raises(grpc.aio.AioRpcError, match="requires a token"):
        await host.configure(metadata=())
    plain, missing = stage("plain", "careless", password=PASSWORD), stage("missing", "stdout")
    plain.written_config["password"], missing.problem = PASSWORD, "waits for ${file:key}"
    await host.configure(
        stage("good", "careless", password=PASSWORD),
        stage("broken", "careless", password=PASSWORD, fault="build"),
        stage("typo", "stdout", metadta="true"),
        stage("denied", "generate", info_pb2.KIND_SOURCE),
        stage("outside", "listed", info_pb2.KIND_SOURCE, path="policy.yaml"),
        plain,
        missing,
    )
    services = (await host.described("default/p")).services
    assert all(one.config_digest == f"digest-{one.name}" for one in services)
    problems = {one.name: one.problem for one in services}
    assert problems["good"] == ""
    assert problems["broken"] == "RuntimeError: cannot parse '***'"
    assert "did you mean 'metadata'" in problems["typo"]
    assert "extend `connectors`" in problems["denied"]
    assert "extend `read`" in problems["outside"]
    assert problems["plain"].startswith("config.password: must be a secret reference")
    assert problems["missing"] == "waits for ${file:key}"

    request = sink_pb2.SinkRequest(
        call=record_pb2.Call(service="good"), records=[record_pb2.Record(payload=b"1")]
    )
    async with open_channel(f"unix:{worker_socket(host.sockets, 'default/p')}") as channel:
        (failure,) = (await SinkStub(channel).Write(request, **CALL)).failures
    assert failure.reason.endswith("x ***"), "the secret is removed before the reason is truncated"
    assert PASSWORD[:6] not in failure.detail
    facts = host.facts("good")
    visible = [Path(f"/proc/{facts['pid']}/{one}").read_text() for one in ("cmdline", "environ")]
    assert not any(one in f"{visible}{facts}" for one in (PASSWORD, TOKEN, "of-the-host"))

    host.process.terminate()
    assert await asyncio.to_thread(host.process.wait) == 0
    await exited(facts["pid"], facts["child"])
    assert (host.state / f"closed-{facts['pid']}").exists()
    assert list(host.sockets.iterdir()) == []
    assert "default/p: native driver: password=***" in host.log.read_text()
    assert PASSWORD not in host.log.read_text()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
@pytest.mark.parametrize("fate", ["used", "killed", "host stops", "host is killed"])
async def test_the_first_worker_starts_with_the_host(host, fate):
    await host.described()
    pid = host.process.pid
    spare = int(subprocess.check_output(["pgrep", "-P", str(pid)]))
    if fate != "used":
        number = signal.SIGTERM if fate == "host stops" else signal.SIGKILL
        os.kill(spare if fate == "killed" else pid, number)
        await exited(spare)
    if fate in ("used", "killed"):
        await host.configure(stage("out", "careless", password=PASSWORD))
        await host.described("default/p")
        assert (host.facts("out")["pid"] == spare) == (fate == "used")


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_workers_are_replaced_restarted_and_die_with_the_host(host):
    other = stage("other", "stdout", pipeline="default/q")
    await host.configure(stage("out", "careless", password=PASSWORD), other)
    boot, first = (await host.described("default/p")).boot, host.facts("out")
    other_boot = (await host.described("default/q")).boot

    await host.configure(other, stage("out", "careless", password="rotated"))
    boot = (await host.described("default/p", lambda found: found.boot != boot)).boot
    assert (host.state / f"closed-{first['pid']}").exists()

    second = host.facts("out")
    os.kill(second["pid"], signal.SIGKILL)
    await host.described("default/p", lambda found: found.boot != boot)
    await exited(second["child"])
    assert (await host.described("default/q")).boot == other_boot

    rival = host.start()
    assert await asyncio.to_thread(rival.wait) == 1
    assert "another connector host is using" in host.log.read_text()

    third = host.facts("out")
    host.process.kill()
    host.process.wait()
    await exited(third["pid"], third["child"])
    host.process = host.start()
    await host.configure(stage("foreign", "stdout", pipeline="shop/p"))
    (foreign,) = (await host.described("shop/p")).services
    assert "serves the namespace 'default', not 'shop'" in foreign.problem
    assert not worker_socket(host.sockets, "default/p").exists()


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
async def test_partitions_are_listed_in_the_background(host):
    await host.configure(stage("in", "listed", info_pb2.KIND_SOURCE, path="in"))
    (down,) = (await host.described("default/p")).services
    assert down.problem == "cannot list the partitions: the server is down"
    assert (down.no_partitions, down.uses_local_paths, down.origin) == (True, True, "")
    (host.directory / "in").write_text("a b")
    (up,) = (await host.described("default/p", lambda found: found.services[0].partitions)).services
    assert (list(up.partitions), up.problem) == (["a", "b"], "")
    assert up.origin == "listed path=in (journal-1)"


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("fault", "timeout_s", "message"),
    [
        ("", 60, "*** is wrong"),
        pytest.param("crash", 60, "the check exited with status 3", marks=pytest.mark.long),
        pytest.param("block", 2, "the check did not finish within 2 s", marks=pytest.mark.long),
    ],
)
async def test_a_check_always_ends_with_a_finding(fault, timeout_s, message, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(APPS))
    wanted = stage("out", "careless", password=PASSWORD, fault=fault)
    spec = WorkerSpec((wanted,), Policy(connectors=("*",)), str(tmp_path), connectors=ENTRIES)
    *_, last = await run_check(spec, timeout_s)
    assert (last.status, last.message) == ("error", message)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("policy", "option", "message"),
    [
        ("connectors: [map]\nconect: []", "", "policy.yaml:2: conect: unknown key"),
        ("connectors:\n- map\n- postgress", "", "policy.yaml:3: connectors[1]: no connector named"),
        ("connectors: [map]\nconnect: [db]", "", "policy.yaml:2: connect: 'db' is not HOST:PORT"),
        ("connectors: [map]\nread:\n- /data/*", "", "policy.yaml:3: read[0]: write a directory"),
        ("read: [/data]", "", "policy.yaml:1: connectors: list the allowed connectors"),
        ("- map", "", "policy.yaml:1: "),
        ("connectors: [map", "", "policy.yaml:"),
        ("", "", "a policy is one YAML document"),
        ("connectors: [map]", "--policy=absent.yaml", "absent.yaml: No such file"),
        ("connectors: [map]", "--label=zone", "KEY=VALUE"),
        ("connectors: [map]", "--sockets=" + "s" * 80, "too long for a socket"),
    ],
)
def test_mistakes_at_the_start_are_located(policy, option, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("policy.yaml").write_text(policy)
    options = ["--policy=policy.yaml", "--sockets=s", "--state=state", *option.split()]
    result = CliRunner().invoke(main, options)
    assert result.exit_code in (1, 2)
    assert message in result.output
