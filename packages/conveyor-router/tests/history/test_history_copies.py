"""The history is bounded, and survives in other routers and on disk."""

import pytest

from conveyor_router.history import store
from conveyor_router.history.keeper import HistoryKeeper
from conveyor_router.history.store import HistoryStore, PipelineHistory

FIRST = 180_000_000
"""A step of the hour that starts a step of the day."""


def test_a_new_leader_continues_the_days_point_with_the_merged_histogram():
    old, new, now_ms = PipelineHistory(0), PipelineHistory(0), (FIRST + 9) * 10_000
    old.add(FIRST, [10] * 9, {5_000: 2})
    new.merge(old.copy("p", 0, now_ms), now_ms)
    new.add(FIRST + 5, [30] * 9, {4: 98})
    new.merge(old.copy("p", 0, now_ms), now_ms)
    old.merge(new.copy("p", 0, now_ms), now_ms)
    assert old.copy("p", 0, now_ms) == new.copy("p", 0, now_ms)
    [point] = new.day.points(new.day.steps(now_ms))
    assert list(point.values) == [20] * 5 + [30] * 4 + [4, 5_000]


def test_expired_points_neither_reappear_nor_replace_newer_ones():
    history, later_ms = PipelineHistory(0), (FIRST + 365) * 10_000
    for step in range(FIRST, FIRST + 5):
        history.add(step, [1] * 9, {})
    stale = history.copy("p", 0, (FIRST + 5) * 10_000)
    history.add(FIRST + 361, [2] * 9, {})
    history.merge(stale, later_ms)
    assert [one.step for one in history.hour.points(history.hour.steps(later_ms))] == [FIRST + 361]


async def recorded(cluster):
    """Give the leader several pages of history."""
    await cluster.admin.apply([cluster.pipeline(f"p{number}") for number in range(20)])
    plane = cluster.leader.plane
    plane.history.observe(await cluster.leader.state())
    for history in plane.history.pipelines.values():
        history.add(plane.wall_ms() // 10_000 - 100, [1] * 9, {3: 1})
    return plane


def contents(plane):
    copies = {
        name: one.copy(name, 0, plane.wall_ms()) for name, one in plane.history.pipelines.items()
    }
    return copies, plane.history.elections.since(0)


@pytest.mark.asyncio
async def test_a_follower_copies_everything_and_then_what_is_new(three):
    leader, follower = await recorded(three), three.routers[1].plane
    keeper = HistoryKeeper(follower)
    for _ in range(2):
        await keeper.copy(three.channel, three.leader.address)
        assert contents(follower) == contents(leader)
        leader.history.pipelines["default/p9"].add(leader.wall_ms() // 10_000 - 2, [2] * 9, {})


@pytest.mark.asyncio
async def test_a_saved_history_is_loaded_and_a_damaged_one_ignored(cluster, tmp_path, caplog):
    plane, file = await recorded(cluster), tmp_path / "history"
    keeper, before = HistoryKeeper(plane), contents(plane)
    await keeper.save(tmp_path / "missing" / "history")
    assert "cannot save" in caplog.text
    await keeper.save(file)
    saved, plane.history = file.read_bytes(), HistoryStore()
    for damaged in (saved[:-9], saved[:50] + b"????" + saved[54:], b"text"):
        file.write_bytes(damaged)
        await keeper.load(file)
        assert not plane.history.pipelines
    file.write_bytes(saved)
    await keeper.load(file)
    assert contents(plane) == before


@pytest.mark.asyncio
async def test_a_recreated_pipeline_starts_without_history(cluster):
    plane = await recorded(cluster)
    stale = plane.history.page(0, "", plane.wall_ms())
    for name in ("p0", "p1"):
        await cluster.admin.delete("Pipeline", name)
    await cluster.leader.plan()
    await cluster.admin.apply([cluster.pipeline("p0")])
    plane.history.observe(await cluster.leader.state())
    assert "default/p1" not in plane.history.pipelines
    plane.history.merge(stale, plane.wall_ms())
    assert not contents(plane)[0]["default/p0"].hour


@pytest.mark.asyncio
async def test_the_number_of_histories_is_limited(cluster, monkeypatch):
    monkeypatch.setattr(store, "PIPELINES_MAX", 3)
    assert len((await recorded(cluster)).history.pipelines) == 3


@pytest.mark.asyncio
async def test_a_version_that_a_restore_has_undone_is_not_current(cluster):
    plane, state = await recorded(cluster), await cluster.leader.state()
    history = plane.history.pipelines["default/p0"]
    [first] = history.versions
    undone = first._replace(version=2, applied_ms=state.latest_ms + 5, fingerprint=b"other")
    history.versions.append(undone)
    plane.history.observe(state)
    assert history.versions == [first, undone]  # This router may only be lagging.
    state.latest_ms += 10
    plane.history.observe(state)
    assert history.versions == [first]
