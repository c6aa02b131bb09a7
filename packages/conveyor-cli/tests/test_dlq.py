"""`conveyor dlq` against sidecars that respond, reject requests or are unavailable."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest
from click.testing import CliRunner, Result

from conveyor_cli.main import cli
from conveyor_cli.processes import program
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire import sidecar_pb2
from conveyor_grpc.wire.dead_letters_pb2_grpc import (
    DeadLettersServicer,
    add_DeadLettersServicer_to_server,
)
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_sdk.wire import record_pb2

Run = Callable[..., Result]


class Letters(DeadLettersServicer):
    """An in-memory dead-letter service with one group of orders that lack a price."""

    def __init__(self, *numbers: int) -> None:
        self.numbers = list(numbers)
        self.redriven: list[wire.RedriveRequest] = []
        self.lock = threading.Lock()
        self.ends = False

    def _chosen(self, selection: wire.LetterSelection) -> list[int]:
        return [
            n
            for n in self.numbers
            if not selection.numbers or n in selection.numbers
            if not selection.HasField("below") or n < selection.below
        ]

    def ListGroups(self, request, context):
        if self.ends:
            context.abort(grpc.StatusCode.UNAVAILABLE, "Stream removed")
        chosen = self._chosen(request.selection)
        response = wire.ListGroupsResponse(next_number=max(self.numbers, default=-1) + 1)
        if chosen:
            group = response.groups.add(group="5e0c11aa", stage="enrich", kind="reject")
            group.letters, group.last_number = len(chosen), chosen[-1]
            group.reason = f"no price for order {chosen[-1]}"
            group.first_at.FromSeconds(1_000)
            group.last_at.FromSeconds(1_000 + chosen[-1])
        return response

    def Read(self, request, context):
        letters = [
            wire.Letter(
                number=number,
                pipeline="default/flights",
                stage="enrich",
                kind="reject",
                reason="no price\x1b[2J",
                detail="Traceback\n  line 7",
                record=record_pb2.Record(
                    payload=b"\x00\xff" if number == 9 else "é 1".encode(), headers={"a": "b"}
                ).SerializeToString(),
            )
            for number in self._chosen(request.selection)
            if number >= request.from_number
        ]
        return wire.ReadLettersResponse(letters=letters[:1])

    def Drop(self, request, context):
        chosen = self._chosen(request.selection)
        self.numbers = [n for n in self.numbers if n not in chosen]
        return wire.DropLettersResponse(dropped=len(chosen))

    def Redrive(self, request, context):
        count = len(self._chosen(request.selection))
        if request.dry_run:
            yield wire.RedriveProgress(sent=count, unfit=2, stray=1, done=True)
            return
        self.redriven.append(request)
        yield wire.RedriveProgress(sent=count)
        yield wire.RedriveProgress(sent=count, ended=count, done=True)


@pytest.fixture
def holders(endpoint: str, deployed: object) -> Iterator[dict[str, Letters]]:
    """Two more sidecars with dead letters. The deployed `sidecar-a` is unavailable and has four."""
    found = {"sidecar-b": Letters(3, 9), "sidecar-c": Letters(4)}
    servers = []
    with grpc.insecure_channel(endpoint) as channel:
        routers = SidecarServiceStub(channel)
        held = sidecar_pb2.DeadLetterCount(pipeline="default/flights", records=4)
        routers.Heartbeat(
            sidecar_pb2.SidecarHeartbeatRequest(
                sidecar_id="sidecar-a", boot_id="boot-1", dead_letters=[held]
            )
        )
        for name, letters in found.items():
            server = grpc.server(ThreadPoolExecutor(2))
            add_DeadLettersServicer_to_server(letters, server)
            port = server.add_insecure_port("127.0.0.1:0")
            server.start()
            servers.append(server)
            routers.RegisterSidecar(
                sidecar_pb2.RegisterSidecarRequest(
                    sidecar_id=name, boot_id="1", endpoint=f"127.0.0.1:{port}"
                )
            )
        yield found
        for name in found:
            routers.DeregisterSidecar(
                sidecar_pb2.DeregisterSidecarRequest(sidecar_id=name, boot_id="1")
            )
    for server in servers:
        server.stop(None)


@pytest.mark.long
def test_groups_of_all_sidecars_are_one_and_who_is_away_is_named(
    holders: dict[str, Letters], run: Run
) -> None:
    """The reachable dead letters are shown, and the unreachable ones are mentioned."""
    listed = run("dlq", "ls", "flights", code=4)
    header, row = listed.stdout.splitlines()
    assert header.split()[:4] == ["GROUP", "STAGE", "CAUSE", "LETTERS"]
    assert row.split()[:4] == ["5e0c11aa", "enrich", "reject", "3"]
    assert "9@sidecar-b" in row
    assert "sidecar-a" in listed.stderr
    assert "about 4 dead letters" in listed.stderr
    data = json.loads(run("dlq", "ls", "flights", "-o", "json", code=4).stdout)
    assert data["groups"][0]["sidecars"] == ["sidecar-b", "sidecar-c"]
    assert data["away"] == [{"sidecar": "sidecar-a", "letters": 4}]


def test_letters_are_not_asked_of_another_sidecar_at_the_same_address(
    holders: dict[str, Letters], endpoint: str, run: Run
) -> None:
    """After a container was replaced, they would otherwise be counted and sent twice."""
    with grpc.insecure_channel(endpoint) as channel:
        routers = SidecarServiceStub(channel)
        known = json.loads(run("get", "sidecars", "sidecar-c", "-o", "json").stdout)["items"][0]
        successor = sidecar_pb2.RegisterSidecarRequest(
            sidecar_id="sidecar-d", boot_id="1", endpoint=known["endpoint"]
        )
        routers.RegisterSidecar(successor)
        try:
            listed = run("dlq", "ls", "flights", code=4)
            assert listed.stdout.splitlines()[1].split()[:4] == [
                "5e0c11aa",
                "enrich",
                "reject",
                "3",
            ]
            assert "sidecar-c has been replaced by sidecar-d at " in listed.stderr
            run("dlq", "redrive", "flights", code=5)
            assert len(holders["sidecar-c"].redriven) == 1
        finally:
            routers.DeregisterSidecar(
                sidecar_pb2.DeregisterSidecarRequest(sidecar_id="sidecar-d", boot_id="1")
            )


def test_a_sidecar_that_ends_while_it_is_asked_is_away(
    holders: dict[str, Letters], run: Run
) -> None:
    """Its broken connection does not hide the other sidecars' responses."""
    holders["sidecar-c"].ends = True
    listed = run("dlq", "ls", "flights", code=4)
    assert listed.stdout.splitlines()[1].split()[:4] == ["5e0c11aa", "enrich", "reject", "2"]
    assert "sidecar sidecar-c at " in listed.stderr


def test_one_letter_is_shown_whole(holders: dict[str, Letters], run: Run) -> None:
    """Binary payloads are shown in hexadecimal, and control characters are escaped."""
    text = run("dlq", "show", "flights", "4@sidecar-c").stdout
    assert "payload    4 bytes\n  é 1\n" in text
    assert "header     a: b" in text
    assert "no price\\x1b[2J" in text
    assert "Traceback" in text
    assert "00000000  00 ff" in run("dlq", "show", "flights", "5e0c11aa").stdout
    data = json.loads(run("dlq", "show", "flights", "9@sidecar-b", "-o", "json").stdout)
    assert (data["record"]["payload_base64"], data["record"]["payload_text"]) == ("AP8=", None)
    assert "no dead letter" in run("dlq", "show", "flights", "5@sidecar-c", code=3).stderr


def test_a_redrive_goes_from_sidecar_to_sidecar(holders: dict[str, Letters], run: Run) -> None:
    """All use one redrive ID, a dry run sends nothing, and the exit code shows a missing
    sidecar.
    """
    told = run("dlq", "redrive", "flights", "--dry-run", code=4).stdout
    assert told.startswith("3 dead letters would be sent; 4 cannot be redriven: ")
    assert "; 2 need --to: " in told
    assert not holders["sidecar-b"].redriven
    result = run("dlq", "redrive", "flights", "--rate", "50", "--to", "warehouse", code=5)
    assert "3 of 3 redriven dead letters were acknowledged" in result.stdout
    requests = [request for one in holders.values() for request in one.redriven]
    assert len({request.replay for request in requests}) == 1
    assert {(request.rate, request.to_stage) for request in requests} == {(50, "warehouse")}
    assert {instance.stage for instance in requests[0].instances} >= {"enrich", "warehouse"}
    assert list(requests[0].stages) == ["enrich", "warehouse"]
    for dry in ([], ["--dry-run"]):
        refused = run("dlq", "redrive", "flights", "--to", "flights", *dry, code=1)
        assert "--to takes one of: enrich, warehouse" in refused.stderr


def test_dropping_asks_or_is_told(holders: dict[str, Letters], run: Run) -> None:
    """Without a terminal, --yes is required."""
    assert "give --yes" in run("dlq", "drop", "flights", code=2).stderr
    dropped = run("dlq", "drop", "flights", "--letter", "9@sidecar-b", "--yes")
    assert dropped.stdout == "1 dead letter dropped\n"
    assert holders["sidecar-b"].numbers == [3]


@pytest.mark.long
def test_what_comes_while_somebody_is_asked_is_not_dropped(
    holders: dict[str, Letters], endpoint: str
) -> None:
    """The user has not seen it, nor the dead letters of a sidecar that had not responded."""
    keyboard, terminal = os.openpty()
    command = [program("conveyor"), "--endpoint", endpoint, "dlq", "drop", "flights"]
    with subprocess.Popen(
        command, stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        asked = b""
        while b"?" not in asked:
            asked += os.read(process.stderr.fileno(), 1_000)
        assert b"Drop 3 dead letters of default/flights?" in asked
        holders["sidecar-b"].numbers.append(10)
        os.write(keyboard, b"y\n")
        output, errors = process.communicate(timeout=30)
    os.close(keyboard)
    os.close(terminal)
    assert output == b"3 dead letters dropped\n"
    assert b"sidecar-a" in errors
    assert process.returncode == 5
    assert (holders["sidecar-b"].numbers, holders["sidecar-c"].numbers) == ([10], [])


def test_a_pipeline_that_is_not_there(holders: Any, run: Run) -> None:
    """It is reported as missing, unless it has left dead letters."""
    for letters in holders.values():
        letters.numbers.clear()
    assert "flihgts" in run("dlq", "ls", "flihgts", code=3).stderr


def test_a_sidecar_that_does_not_respond_never_means_no_letters(holders: Any, run: Run) -> None:
    for letters in holders.values():
        letters.numbers.clear()
    for command in (
        ["ls", "flights"],
        ["show", "flights", "5e0c11aa"],
        ["show", "flights", "1@sidecar-a"],
    ):
        said = run("dlq", *command, code=4).output
        assert "the dead letters of default/flights on sidecar-a are unknown" in said
        assert "no dead letter" not in said
    assert not json.loads(run("dlq", "ls", "flights", "-o", "json", code=4).stdout)["complete"]


@pytest.mark.parametrize("word", ["17", "x@sidecar-b", "17@"])
def test_letters_have_names(word: str) -> None:
    """A name consists of a number and a sidecar."""
    result = CliRunner().invoke(cli, ["dlq", "redrive", "flights", "--letter", word, "--dry-run"])
    assert result.exit_code == 2
    assert "NUMBER@SIDECAR" in result.output
