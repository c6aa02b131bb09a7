"""Outcome encoding, which lets a session repeat a command's first result."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft.errors import CommandRejected
from conveyor_raft.machines.base import Entry
from conveyor_raft.machines.sessions import InSession, OpenSession, SessionLayer
from conveyor_raft.machines.snapshotting import restore_bytes, snapshot_bytes
from conveyor_raft.router import (
    Outcome,
    Refusal,
    RefusalCode,
    RouterCommand,
    RouterStateMachine,
    UnknownResult,
)
from conveyor_raft.router.results import decode_outcome, encode_outcome

GOLDEN = Path(__file__).parent / "golden" / "outcomes-0.1.0.jsonl"
FENCED = Refusal(0, "default/flights/source/0", RefusalCode.FENCED, "term 3 is recorded", 3)
TAKEN = Refusal(1, "service-1", RefusalCode.TAKEN, "sidecar-1 registered it", holder="sidecar-1")
EXAMPLES = (
    Outcome(),
    Outcome(changed=True, revision=7),
    Outcome(revision=9, refused=(FENCED, TAKEN)),
    Outcome(changed=True, revision=12, parts=(Outcome(changed=True), Outcome(refused=(FENCED,)))),
    *(
        Outcome(refused=(Refusal(0, "a", code, "words: \u00e4"),))
        for code in sorted(RefusalCode, key=str)
    ),
)

refusals = st.builds(
    Refusal,
    st.integers(0, 2**31),
    st.text(),
    st.sampled_from(RefusalCode),
    st.text(),
    st.integers(0, 2**63),
    st.text(),
)
leaves = st.builds(Outcome, st.booleans(), st.integers(0, 2**63), st.lists(refusals).map(tuple))
outcomes = st.recursive(
    leaves,
    lambda inner: st.builds(
        Outcome, st.booleans(), st.integers(0, 9), parts=st.lists(inner, max_size=3).map(tuple)
    ),
    max_leaves=5,
)


@given(outcomes)
def test_bytes_come_back_as_the_same_outcome(outcome):
    """Outcomes round-trip with their types, and the encoding is canonical."""
    data = encode_outcome(outcome)
    again = decode_outcome(data)
    assert again == outcome
    assert all(type(refusal.code) is RefusalCode for refusal in again.refused)
    assert encode_outcome(again) == data


def test_golden_bytes():
    """Snapshots of 0.1.0 hold such results; this release reads and writes the same bytes."""
    lines = GOLDEN.read_bytes().splitlines()
    assert [encode_outcome(one) for one in EXAMPLES] == lines
    assert [decode_outcome(line) for line in lines] == list(EXAMPLES)


def test_there_are_golden_bytes_for_every_refusal():
    seen = {refusal.code for outcome in EXAMPLES for refusal in outcome.refused}
    assert seen == set(RefusalCode)


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (b"", "not the result"),
        (b"\xff", "not the result"),
        (b"[]", "not the result"),
        (b"{}", "not the result"),
        (b'{"outcome":{},"version":2}', "version 2"),
        (b'{"outcome":{"revision":"many"},"version":1}', "not the result"),
        (b'{"outcome":{"refused":[{"code":"bored"}]},"version":1}', "not the result"),
        (b'{"outcome":{"mood":"good"},"version":1}', "has fields that"),
        (b'{"outcome":{"changed":false},"version":1}', "has fields that"),
    ],
)
def test_other_bytes_are_refused(data, words):
    """Unknown versions, corrupt bytes and non-canonical encodings are rejected."""
    with pytest.raises(UnknownResult, match=words):
        decode_outcome(data)


def test_only_outcomes_are_encoded():
    with pytest.raises(TypeError, match="is not the outcome"):
        encode_outcome("done")


class Sessions:
    """A session layer over the router's machine, an entry at a time."""

    def __init__(self):
        self.layer = SessionLayer(RouterStateMachine())
        self.index = 0

    def apply(self, command):
        self.index += 1
        decoded = self.layer.decode_command(self.layer.encode_command(command))
        return self.layer.apply(Entry(self.index, 1, 1_000, decoded))

    def restart(self):
        """Replace the layer with one restored from a snapshot."""
        data = snapshot_bytes(self.layer.snapshot())
        self.layer = SessionLayer(RouterStateMachine())
        restore_bytes(self.layer, data)


SERVICE = RouterCommand.RegisterService(
    service_id="service-1", service_type="Source", endpoint="127.0.0.1:7001"
)


def test_a_repeated_command_has_the_first_answer():
    """A repeated command returns its first outcome, even after a restore from a snapshot."""
    log = Sessions()
    session = log.apply(OpenSession(60_000))
    first = log.apply(InSession(session, 1, 0, SERVICE))
    assert first.changed
    log.apply(InSession(session, 2, 0, RouterCommand.DeregisterService(service_id="service-1")))
    assert log.apply(InSession(session, 1, 0, SERVICE)) == first
    log.restart()
    again = log.apply(InSession(session, 1, 0, SERVICE))
    assert (again, type(again)) == (first, Outcome)
    assert log.layer.state.services == {}


def test_a_repeated_command_that_was_refused_is_refused_again():
    """A repeated command gets the same code and message as its first rejection."""
    log = Sessions()
    session = log.apply(OpenSession(60_000))
    enable = RouterCommand.EnablePipeline(pipeline_id="default/flights")
    with pytest.raises(CommandRejected) as first:
        log.apply(InSession(session, 1, 0, enable))
    with pytest.raises(CommandRejected) as again:
        log.apply(InSession(session, 1, 0, enable))
    assert (again.value.code, str(again.value)) == (first.value.code, str(first.value))
