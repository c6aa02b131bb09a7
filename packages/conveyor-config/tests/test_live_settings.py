"""Changing settings at run time, through the file or by command."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_config import LiveSettings, RouterSettings, SettingsRefused, SidecarSettings
from conveyor_config.live_settings import live_keys


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "router.yaml"
    path.write_text("node_id: 1\nlog:\n  level: info\nbackup: {keep: 5}\n")
    return path


def value(live: LiveSettings[RouterSettings], key: str) -> tuple[str, str]:
    """Return a setting's value and its source."""
    (found,) = (one for one in live.listed() if one.key == key)
    return found.value, found.source


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.02)


@pytest.mark.asyncio
async def test_a_changed_file_is_taken_over(
    file: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Live settings apply at once, others are logged, and an invalid file is ignored."""
    monkeypatch.setattr("conveyor_config.live_settings.LOOK_S", 0.05)
    caplog.set_level(logging.INFO)
    live = LiveSettings.load(RouterSettings, file=file)
    seen: list[str] = []
    live.on_change(lambda now: seen.append(now.log.level))
    assert value(live, "log.level") == ("info", f"{file}:3")
    async with live.followed():
        file.write_text("node_id: 1\nlog:\n  level: debug\ncluster: {snapshot_interval: 7}\n")
        await until(lambda: "require a restart" in caplog.text)
        assert seen == ["info", "debug"]
        assert value(live, "backup.keep") == ("50", "")
        assert live.present.cluster.snapshot_interval == 10_000
        assert caplog.messages[-1].endswith("require a restart: cluster.snapshot_interval")
        file.write_text("node_id: 1\nlog:\n  leval: warning\n")
        await until(lambda: "ignoring invalid settings" in caplog.text)
        assert f"{file}:3: log.leval: unknown key 'leval'" in caplog.text
        assert live.present.log.level == "debug"
        live.look_soon()
        await until(lambda: caplog.text.count("ignoring invalid settings") == 2)


@pytest.mark.asyncio
async def test_a_command_outweighs_the_file_for_a_while(file: Path) -> None:
    """When a timed override expires, the file's current value applies."""
    now_s = 100.0
    live = LiveSettings.load(RouterSettings, file=file)
    live._now = lambda: now_s
    live.change({"log.level": "debug", "backup.keep": "9"}, 600, "operator ann")
    assert value(live, "log.level") == ("debug", "conveyor set, by operator ann")
    assert {one.left_s for one in live.listed() if one.source.startswith("conveyor")} == {600.0}
    file.write_text("node_id: 1\nlog: {level: warning}\n")
    await live._take_over()
    assert live.present.log.level == "debug"
    now_s = 699.0
    live._put_back()
    assert live.present.log.level == "debug"
    now_s = 700.0
    live._put_back()
    assert (live.present.log.level, live.present.backup.keep) == ("warning", 50)
    live.change({"log.level": "error"})
    for level in ("debug", "info"):
        live.change({"log.level": level}, 600)
    now_s = 1300.0
    live._put_back()
    assert live.present.log.level == "error"


def test_an_empty_value_puts_back_what_the_file_says(file: Path) -> None:
    """An empty value removes the override, so the file's value applies again."""
    live = LiveSettings.load(RouterSettings, file=file)
    live.change({"backup.keep": "9"})
    assert live.present.backup.keep == 9
    live.change({"backup.keep": ""})
    assert value(live, "backup.keep") == ("5", f"{file}:4")


@pytest.mark.parametrize(
    ("key", "text", "problem"),
    [
        ("log.levl", "debug", "log.levl: unknown live setting (did you mean"),
        ("log.level", "loud", "log.level=loud: 'loud' is not one of: debug, info, warning, error"),
        ("backup.keep", "1", "backup.keep=1: '1' is too small; allowed values: 2 to 10000"),
        ("node_id", "2", "node_id: cannot be changed at run time"),
        ("cluster.snapshot_interval", "2", "cannot be changed at run time"),
        ("x", "2", "unknown live setting; live settings: log.format, log.level"),
    ],
)
def test_what_is_wrong_changes_nothing(file: Path, key: str, text: str, problem: str) -> None:
    """One invalid value rejects the whole change, including its valid values."""
    live = LiveSettings.load(RouterSettings, file=file)
    with pytest.raises(SettingsRefused) as refused:
        live.change({"log.format": "text", key: text})
    assert problem in str(refused.value)
    assert live.present.log.format == "json"


def test_each_live_setting_says_what_it_may_be() -> None:
    """Every live setting gets its allowed values and description from the model."""
    for settings in (RouterSettings(node_id=1), SidecarSettings()):
        listed = {one.key: one for one in LiveSettings(settings).listed()}
        assert listed.keys() == live_keys(type(settings)).keys()
        assert all(one.allowed and one.description for one in listed.values())
    assert listed["data_plane.retained_bytes_max"].value == "32MiB"
    assert listed["data_plane.retained_bytes_max"].allowed == "1MiB to 1GiB"
