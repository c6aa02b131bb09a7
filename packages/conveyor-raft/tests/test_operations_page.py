"""The tables and commands of docs/operate-raft.md match the code."""

from __future__ import annotations

import logging
import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_raft.cli.group import COMMANDS, cli
from conveyor_raft.config import RaftConfig
from conveyor_raft.events import RaftEvent
from conveyor_raft.observability import metrics as measures

PAGE = (Path(__file__).parents[3] / "docs" / "operate-raft.md").read_text()
ROW = re.compile(r"^\| `(raft\.[a-z_.]+)` \| (\w+) \| (\w+) \| (.+) \|$", re.MULTILINE)
EVENT = re.compile(r"^\| (E\d{4}) \| `(\w+)` \| (\w+) \| (.+) \|$", re.MULTILINE)


def test_every_metric_is_in_the_table_and_nothing_else() -> None:
    """The table has every metric's name, kind, unit and description."""
    tables = (
        ("histogram", measures.HISTOGRAMS),
        ("gauge", measures.GAUGES),
        ("gauge", measures.PEER_GAUGES),
        ("counter", measures.COUNTERS),
    )
    assert ROW.findall(PAGE) == [
        (name, kind, metric.unit, metric.description)
        for kind, table in tables
        for name, metric in table.items()
    ]


def test_every_event_is_in_the_table_and_nothing_else() -> None:
    """The table has every event's code, name, severity and message, in order."""
    assert EVENT.findall(PAGE) == [
        (
            event.code,
            event.name.lower(),
            logging.getLevelName(event.level).lower(),
            event.template,
        )
        for event in RaftEvent
    ]


def test_codes_settings_and_metrics_in_the_text_exist() -> None:
    codes = {event.code for event in RaftEvent}
    assert set(re.findall(r"\bE\d{4}\b", PAGE)) <= codes
    settings = set(re.findall(r"`([a-z]+(?:_[a-z]+)*_(?:ms|bytes|entries|max))`", PAGE))
    assert settings <= RaftConfig.model_fields.keys()
    known = {*measures.HISTOGRAMS, *measures.GAUGES, *measures.COUNTERS, *measures.PEER_GAUGES}
    spans = {f"raft.{step}" for step in ("propose", "flush", "replicate", "commit", "apply")}
    named = set(re.findall(r"`(raft\.[a-z_.]+)`", PAGE)) - {"raft.node_id", "raft.cluster_id"}
    assert named <= known | spans | {"raft.peer"}


LINES = [
    line.strip().removesuffix("\\")
    for block in re.findall(r"```sh\n(.*?)```", PAGE.replace("\\\n", " "), re.DOTALL)
    for line in block.splitlines()
]


@pytest.mark.parametrize("line", LINES)
def test_commands_that_are_only_shown_have_options_that_exist(line: str) -> None:
    """Sample commands use only existing options; an integration test runs the walkthrough."""
    for call in re.findall(r"conveyor-raft ([^|&#]+)", line):
        name, *words = call.split()
        assert name in COMMANDS
        command = cli.get_command(None, name)  # type: ignore[arg-type]
        assert command is not None
        options = {option for parameter in command.params for option in parameter.opts}
        assert {word for word in words if word.startswith("-")} <= options


def test_each_command_is_explained() -> None:
    """The page mentions every command."""
    missing = [name for name in COMMANDS if name != "completion" and name not in PAGE]
    assert missing == []
    assert CliRunner().invoke(cli, ["--help"]).exit_code == 0
