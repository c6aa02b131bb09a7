"""Tests of when stages with windows are told to flush at the end of input."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PipelinePhase, RouterCommand

RUNNING, COMPLETED = PipelinePhase.RUNNING, PipelinePhase.COMPLETED
CHAIN = {"source": "src", "steps": ["hours", "days"], "sink": "out"}


@pytest.fixture
def chain(world):
    """Return a world with two consecutive windowed stages; the first has two instances."""
    world.pipeline(**CHAIN)
    world.sidecar("a", "source:src", "sink:out", bounded=True, partitions=("1", "2"))
    world.sidecar("b", "transform:hours", hears_of_end=True)
    world.sidecar("c", "transform:hours", "transform:days", hears_of_end=True)
    world.settle()
    return world


def test_each_stage_has_its_turn_and_then_the_pipeline_is_completed(chain):
    """Each end of input is recorded from the start, but assigned only after upstream finishes."""
    chain.finish("1")
    chain.settle()
    assert chain.readers("hours") == {"0": "", "1": ""}
    assert chain.readers("days") == {"0": ""}
    chain.finish("2")
    chain.settle()
    assert chain.readers("hours") == {"0": "b", "1": "c"}
    assert [one.stage for one in chain.table("b").pipelines[0].partitions] == ["hours"]
    chain.finish("0", stage="hours")
    chain.settle()
    assert chain.readers("days") == {"0": ""}
    chain.finish("1", stage="hours")
    chain.settle()
    assert chain.readers("days") == {"0": "c"}
    assert chain.phase()[0] is RUNNING
    chain.finish("0", stage="days")
    chain.settle()
    assert chain.phase()[0] is COMPLETED


def test_a_sink_that_hears_of_the_end_has_the_last_turn(chain):
    sink = {"service_id": "d/out", "service_name": "out", "service_type": "Sink", "endpoint": "d:1"}
    services = [{**sink, "hears_of_end": True}]
    chain.raft.apply(
        RouterCommand.RegisterSidecar(sidecar_id="d", endpoint="d:9", services=services)
    )
    for stage, names in (("src", "12"), ("hours", "01"), ("days", "0")):
        chain.settle()
        assert chain.readers("out") == {"1": ""}
        chain.finish(*names, stage=stage)
    chain.settle()
    assert (chain.phase()[0], chain.readers("out")) == (RUNNING, {"1": "d"})
    chain.finish("1", stage="out")
    chain.settle()
    assert chain.phase()[0] is COMPLETED


def test_an_end_outlives_its_instance(chain):
    """An end of input keeps its name when its instance goes, and another instance resumes it."""
    chain.finish("1", "2")
    chain.settle()
    chain.sidecar("b")
    chain.settle()
    assert chain.readers("hours") == {"0": "c", "1": "c"}
    chain.sidecar("c")
    chain.settle()
    assert chain.phase()[0] is RUNNING
    chain.sidecar("c", "transform:hours", "transform:days", hears_of_end=True)
    chain.settle()
    assert set(chain.readers("hours").values()) == {"c"}


def test_an_end_stays_with_who_works_on_it(chain):
    """An end of input in progress is not moved by draining or by a sidecar that returns."""
    chain.finish("1", "2")
    chain.settle()
    chain.busy = True
    chain.raft.apply(RouterCommand.DrainSidecar(sidecar_id="b"))
    chain.settle()
    assert chain.readers("hours") == {"0": "b", "1": "c"}
    chain.busy = False
    chain.settle()
    assert chain.readers("hours") == {"0": "c", "1": "c"}
    chain.sidecar("b", "transform:hours", boot="b2", hears_of_end=True)
    chain.settle()
    assert len(chain.owners("hours")) == 2
    assert chain.readers("hours") == {"0": "c", "1": "c"}


def test_what_was_begun_goes_on_when_more_is_read(chain):
    """The service repeats its earlier output, which may not have reached the sinks."""
    chain.finish("1", "2")
    chain.settle()
    chain.sidecar("a", "source:src", "sink:out", bounded=True, partitions=("1", "2", "3"))
    chain.settle()
    again = chain.state.partitions["default/p", "hours", "0"]
    assert (again.owned, again.replay_term) == (False, 0)


def test_a_source_that_is_read_on_has_its_end_before_it(chain):
    """A new source partition resets the end of input of the downstream stages."""
    chain.finish("1", "2")
    chain.settle()
    chain.finish("0", "1", stage="hours")
    chain.settle()
    chain.sidecar("a", "source:src", "sink:out", bounded=True, partitions=("1", "2", "3"))
    chain.settle()
    assert set(chain.readers("hours").values()) == set(chain.readers("days").values()) == {""}
    chain.finish("3")
    chain.settle()
    assert chain.readers("hours") == {"0": "b", "1": "c"}
    assert chain.phase()[0] is RUNNING
    assert not any(one.finished for one in chain.table("b").pipelines[0].partitions)


def test_only_sources_that_lead_to_a_stage_count(world):
    """An unbounded source on another branch does not delay a stage's end of input."""
    stages = [
        {"id": "file", "source": "file"},
        {"id": "live", "source": "live"},
        {"id": "hours", "transform": "hours"},
        {"id": "out", "sink": "out"},
    ]
    ways = ("file", "hours"), ("hours", "out"), ("live", "out")
    world.pipeline(stages=stages, edges=[{"from": of, "to": to} for of, to in ways])
    world.sidecar("a", "source:file", bounded=True)
    world.sidecar("b", "source:live", "sink:out")
    world.sidecar("c", "transform:hours", hears_of_end=True)
    world.settle()
    world.finish("0", stage="file")
    world.settle()
    assert world.readers("hours") == {"0": "c"}
    world.finish("0", stage="hours")
    world.settle()
    assert world.phase()[0] is RUNNING


@pytest.mark.parametrize(("takes_ticks", "bounded"), [(True, False), (True, True), (False, False)])
def test_ticks_need_an_unbounded_source_and_a_service_that_takes_them(world, takes_ticks, bounded):
    """An older sidecar would take a tick partition for the end of input."""
    world.pipeline()
    world.sidecar("a", "source:src", "sink:out", bounded=bounded)
    mid = {"service_id": "b/mid", "service_name": "mid", "service_type": "Transform"}
    services = [{**mid, "endpoint": "b:1", "bounded": True, "takes_ticks": takes_ticks}]
    world.raft.apply(
        RouterCommand.RegisterSidecar(sidecar_id="b", endpoint="b:9", services=services)
    )
    world.settle()
    ticks = {"conveyor.ticks-0": "b"} if takes_ticks and not bounded else {}
    assert world.readers("mid") == {"0": "", **ticks}
