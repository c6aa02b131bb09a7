"""The compatibility check detects the changes that break a released connector's settings."""

from __future__ import annotations

import json
from typing import Annotated, Literal

import pytest
from compatibility import commands, connector_settings
from compatibility.release import RELEASED
from pydantic import Field, create_model

from conveyor_connectors import Count, Mark, Secret, Settings
from conveyor_connectors.config_schema import config_schema


class Column(Settings):
    zone: str = "UTC"


class MovedColumn(Settings):
    zone: str = "Europe/Berlin"


FIELDS = {
    "table": (Annotated[str, Mark.ORIGIN], ...),
    "mode": (Literal["append", "merge"], "append"),
    "rows": (Annotated[Count, Field(ge=1, le=100)], 10),
    "user": (str | None, None),
    "key": (tuple[str, ...] | str, ()),
    "columns": (dict[str, Column], Field(default_factory=dict)),
}


def breaks(**changes):
    def described(fields):
        kept = {name: field for name, field in fields.items() if field}
        schema = config_schema(create_model("Shop", __base__=Settings, **kept))
        return connector_settings.described({"shop": schema})

    old = json.loads(connector_settings.dumped(described(FIELDS)))
    return {one.what for one in connector_settings.changed(old, described(FIELDS | changes))}


@pytest.mark.parametrize(
    ("name", "field"),
    [
        ("mode", None),
        ("mode", (Literal["append", "merge"], "merge")),
        ("mode", (Literal["append", "upsert"], "append")),
        ("rows", (Annotated[Count, Field(ge=2, le=100)], 10)),
        ("rows", (Annotated[Count, Field(ge=1, le=99)], 10)),
        ("user", (str, "root")),
        ("user", (str, ...)),
        ("user", (Secret | None, None)),
        ("user", (Annotated[str, Field(pattern="^[a-z]+$")] | None, None)),
        ("user", (Annotated[str | None, Mark.ORIGIN], None)),
        ("table", (str, ...)),
        ("key", (tuple[str, ...], ())),
        ("added", (str, ...)),
    ],
)
def test_a_setting_that_is_narrower_or_has_another_default_is_a_break(name, field):
    assert breaks(**{name: field}) == {f"shop.{name}"}


def test_a_changed_default_in_a_mapping_is_a_break():
    field = dict[str, MovedColumn], Field(default_factory=dict)
    assert breaks(columns=field) == {"shop.columns.*.zone"}


def test_wider_and_added_settings_are_no_break():
    assert not breaks(
        table=(Annotated[str, Mark.ORIGIN], "orders"),
        mode=(Literal["append", "merge", "changes"], "append"),
        rows=(Annotated[Count, Field(ge=0)], 10),
        added=(Column | None, None),
    )


def test_a_narrower_range_of_a_duration_is_a_break():
    key, today = (
        "sink:connector/files.maxAge",
        connector_settings.described(commands.connector_schemas()),
    )
    old = json.loads((RELEASED / "147b7a07" / "connectors.json").read_text())
    assert not list(connector_settings.changed({key: old[key]}, today))
    (form,) = old[key]["accepts"]
    assert (form["minimum"], form["maximum"]) == (100, 86_400_000)
    form["minimum"] = 0
    assert [one.what for one in connector_settings.changed({key: old[key]}, today)] == [key]
