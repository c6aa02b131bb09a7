"""Feature levels identify what older routers cannot read before it is proposed."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from conveyor_raft.router import RouterCommand, RouterState, SnapshotRefused, level_of, levels
from conveyor_raft.router.commands import VARIANTS
from conveyor_raft.router.keys import Table
from conveyor_raft.router.records import (
    GroupMemberRecord,
    ManifestRecord,
    SidecarRecord,
    WaitingPart,
)
from conveyor_raft.router.state import _ROWS

C = RouterCommand
SIDECAR = C.RegisterSidecar(sidecar_id="pod-a", endpoint="10.0.0.1:9091")


def offering(partitions):
    service = {"service_id": "s", "service_type": "Source", "endpoint": "127.0.0.1:1"}
    names = tuple(str(number) for number in range(partitions))
    return SIDECAR.model_copy(
        update={"services": (C.RegisterService(**service, partitions=names),)}
    )


def test_each_command_has_its_level():
    assert set(levels.COMMANDS) == {one.model_fields["kind"].default for one in VARIANTS}


def test_what_the_first_release_knows_needs_nobodys_word():
    state = RouterState()
    assert level_of(C.Batch(commands=(SIDECAR, C.Noop())), state) == 1
    assert level_of(C.BatchPart(batch_id="b", number=0, last=True, data=b"x"), state) == 2


def test_more_partitions_than_the_first_release_takes():
    """Over 4,096 partitions need level 2, because the first release would reject them."""
    state = RouterState()
    assert level_of(offering(4_096), state) == 1
    assert level_of(C.Batch(commands=(C.Noop(), offering(4_097))), state) == 2


def test_partitions_that_are_known_count(log):
    """The first release's partition limit applies to a group's total."""
    names = tuple(map(str, range(4_000)))
    join = C.JoinGroup(group_id="g", member_id="m", service_name="s", partition_names=names)
    assert level_of(join, log.state) == 1
    log(join)
    more = join.model_copy(update={"partition_names": ("x", *map(str, range(4_000, 4_095)))})
    assert level_of(more, log.state) == 1
    more = join.model_copy(update={"partition_names": ("x", *map(str, range(4_000, 4_096)))})
    assert level_of(more, log.state) == 2


def test_a_later_field_stands_in_the_log_only_if_it_is_used(monkeypatch):
    """A newer field is omitted at its default, so an earlier release can read the command."""
    monkeypatch.setattr(
        levels,
        "COMMAND_FIELDS",
        {"register_sidecar.pod_name": 3, "register_sidecar.services.push": 4},
    )
    state = RouterState()
    unused = C.Batch(commands=(SIDECAR, offering(1)))
    assert level_of(unused, state) == 1
    first, second = json.loads(unused.encode())["command"]["commands"]
    assert "pod_name" not in first
    assert "push" not in second["services"][0]
    assert C.decode(unused.encode()).commands[0] == SIDECAR

    named = SIDECAR.model_copy(update={"pod_name": "a"})
    assert level_of(named, state) == 3
    assert C.decode(named.encode()) == named
    pushed = offering(1)
    pushed = pushed.model_copy(
        update={"services": (pushed.services[0].model_copy(update={"push": True}),)}
    )
    assert level_of(pushed, state) == 4


def test_a_later_value_of_an_old_field(monkeypatch):
    monkeypatch.setattr(levels, "COMMAND_FIELDS", {"update_sidecar_health.health=Degraded": 3})
    health = C.UpdateSidecarHealth(sidecar_id="pod-a", health="Healthy")
    assert level_of(health, RouterState()) == 1
    assert json.loads(health.encode())["command"]["health"] == "Healthy"
    assert level_of(health.model_copy(update={"health": "Degraded"}), RouterState()) == 3


def test_a_snapshot_says_which_level_it_needs(monkeypatch):
    """A snapshot's version is the highest level that its content needs."""
    monkeypatch.setattr(levels, "RECORD_FIELDS", {"sidecars.pod_name": 2})
    sidecar = SidecarRecord(sidecar_id="pod-a", endpoint="10.0.0.1:9091")
    state = RouterState()
    state.put(sidecar)
    whole = json.loads(state.to_bytes())
    assert whole["version"] == 1
    assert "waiting_parts" not in whole["tables"]
    assert "pod_name" not in whole["tables"]["sidecars"][0]
    assert RouterState.from_bytes(state.to_bytes()).sidecars == {"pod-a": sidecar}

    state.put(replace(sidecar, pod_name="a"))
    assert json.loads(state.to_bytes())["version"] == 2
    assert RouterState.from_bytes(state.to_bytes()).sidecars["pod-a"].pod_name == "a"
    state.put(sidecar)
    state.put(WaitingPart(batch_id="b", number=0, data=b"x"))
    assert json.loads(state.to_bytes())["version"] == 2


def test_a_snapshot_of_a_later_level_is_refused():
    whole = json.loads(RouterState().to_bytes()) | {"version": levels.NEWEST + 1}
    with pytest.raises(SnapshotRefused, match=r"has version .*; upgrade this node"):
        RouterState.from_bytes(json.dumps(whole).encode())


def test_later_names_are_names_that_exist():
    assert set(levels.TABLES) <= {table.value for table in Table}
    fields = {
        f"{table.value}.{name}" for table, row in _ROWS.items() for name in row.__dataclass_fields__
    }
    fields |= {f"groups.members.{name}" for name in GroupMemberRecord.__dataclass_fields__}
    assert {name.partition("=")[0] for name in levels.RECORD_FIELDS} <= fields


@pytest.mark.parametrize(
    ("spec", "level"),
    [
        ({"config": {"tls": "a"}}, 1),
        ({"tls": {}}, 2),
        ({"token": "${env:A}"}, 2),
        ({"declares": {"idempotent": True}}, 1),
        ({"declares": {"transactional": False}}, 2),
        ({"declares": {"preparedTimeout": "1m"}}, 2),
    ],
)
def test_the_way_to_an_endpoint_is_recorded_once_all_routers_can_read_it(spec, level):
    document = json.dumps({"spec": {"endpoint": "a:1", **spec}}).encode()
    put = C.PutManifest(document_kind="Sink", name="a", document=document, digest="d")
    assert level_of(put, RouterState()) == level


def test_a_quota_is_recorded_once_all_routers_can_read_it():
    """Namespace manifests need level 2, and other manifests stay at level 1."""
    document = {"document": b"{}", "digest": "d"}
    put = C.PutManifest(document_kind="Sink", name="a", **document)
    assert level_of(put, RouterState()) == 1
    state = RouterState()
    for kind, level in (("Sink", 1), ("Namespace", 2)):
        put = C.PutManifest(document_kind=kind, name="a", **document)
        assert level_of(put, state) == level
        assert level_of(C.DeleteManifest(document_kind=kind, name="a"), state) == level
        state.put(ManifestRecord(kind=kind, namespace="a", name="a", version=1, **document))
        assert json.loads(state.to_bytes())["version"] == level
