"""Leaving instances and stopping sidecars finish started work, and return the rest."""

from dataclasses import replace

from conveyor_sidecar.core.effects import CallService, Drained, InstanceReleased
from conveyor_sidecar.core.events import CallFinished, Drain, ServiceDown, TableChanged
from conveyor_sidecar.core.messages import Done, LaneMessage, PartlyDone
from conveyor_sidecar.core.table import BatchPolicy, Table
from sidecar_harness.harness import PIPELINE, Harness, outputs_of


def leaving(bench: Harness, *, others: bool = True) -> None:
    """Mark the only transform instance as leaving, and optionally add a replacement."""
    table = bench.engine.table
    pipeline = table.pipelines[PIPELINE]
    old = next(one for one in pipeline.instances if one.stage == "t")
    instances = [replace(one, leaving=one is old) for one in pipeline.instances]
    if others:
        instances.append(replace(old, index=1, sidecar_id="other", endpoint="other:1"))
    changed = replace(pipeline, instances=tuple(instances))
    bench.do(TableChanged(Table(table.revision + 1, {PIPELINE: changed})))


def test_an_instance_that_leaves_ends_what_it_has_begun_and_begins_no_more() -> None:
    """A leaving instance is released after its started work, and producers reroute the rest."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"}, batch=BatchPolicy(records=1))
    link = bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a", "b", "c")
    call = bench.one(CallService)
    leaving(bench)
    bench.do(CallFinished(call.call_id, outputs_of(("A", 0))))
    assert not bench.got(CallService)
    assert not bench.got(InstanceReleased)
    assert not bench.engine.statistics().open["p", "t"].released
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert bench.said("in").done == [Done(1, 0, parts=(PartlyDone(1, [(0, 0)]),))]
    assert bench.one(InstanceReleased).instance == ("p", "t", 0)
    assert bench.engine.statistics().open["p", "t"].released == ["0"]


def test_the_only_instance_of_a_stage_works_on_while_its_sidecar_drains() -> None:
    """The only instance of a stage keeps working until it has a replacement."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"}, batch=BatchPolicy(records=1))
    bench.link_up()
    bench.hello("src>t")
    bench.frame(1, "a", "b")
    call = bench.one(CallService)
    leaving(bench, others=False)
    bench.do(CallFinished(call.call_id, outputs_of()))
    assert bench.one(CallService).frame.body == b"b"


def test_a_released_instance_stays_released_when_the_others_leave_too() -> None:
    """A released instance starts no call, because the routers may revoke it at any moment."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me", "k": "down"})
    bench.link_up()
    bench.hello("src>t")
    leaving(bench)
    assert bench.one(InstanceReleased)
    leaving(bench, others=False)
    bench.frame(1, "a")
    assert not bench.got(CallService)
    assert bench.engine.statistics().open["p", "t"].released == ["0"]


def test_a_drain_that_must_end_begins_no_more_calls() -> None:
    """An immediate drain finishes and acknowledges started calls, but starts no new ones."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"}, batch=BatchPolicy(records=1))
    bench.hello("src>k")
    bench.frame(1, "a", "b", "c")
    call = bench.one(CallService)
    bench.do(Drain())
    bench.do(CallFinished(call.call_id))
    call = bench.one(CallService)
    bench.do(Drain(at_once=True))
    assert not bench.got(Drained)
    bench.do(CallFinished(call.call_id))
    assert not bench.got(CallService)
    assert bench.said("in").done[0].parts == (PartlyDone(1, [(0, 1)]),)
    assert bench.one(Drained)


def test_a_drain_does_not_wait_for_a_service_that_has_gone() -> None:
    """If the service is gone, a drain waits only for the calls already started."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"}, batch=BatchPolicy(records=1))
    bench.hello("src>k")
    bench.frame(1, "a", "b", "c")
    call = bench.one(CallService)
    bench.do(ServiceDown("me/k"))
    bench.do(Drain())
    assert not bench.got(Drained)
    bench.do(CallFinished(call.call_id))
    assert bench.one(Drained)
