"""The output of `conveyor connectors list`, `describe` and `check`."""

from __future__ import annotations

import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Any

from conveyor_cli.connectors.installed import Installed, install_line
from conveyor_cli.display.lines import PlainTable, Text
from conveyor_cli.display.output import table
from conveyor_cli.errors import shown
from conveyor_connectors.config_schema import (
    Setting,
    config_schema,
    description_of,
    settings_of,
    summary_of,
)
from conveyor_connectors.connector import Connector
from conveyor_operations.connector_checks import StageCheck
from conveyor_operations.overview.figures import counted

WIDTH = 100
_STYLES = {"ok": "green", "warning": "yellow", "error": "red"}


def connector_table(connectors: Sequence[Installed]) -> PlainTable:
    """Return one row for each connector."""
    rows = (
        (one.name, one.kind, _status(one), one.model and one.model.guarantee.replace("`", ""))
        for one in connectors
    )
    return table(("NAME", "KIND", "STATUS", "GUARANTEE"), rows)


def _status(one: Installed) -> str:
    if one.model is None:
        return "broken"
    return f"needs extra {one.model.connector_type.extra}".rstrip() if one.problem else "ready"


def connector_data(one: Installed) -> dict[str, Any]:
    """Return a connector's entry in a structured list."""
    return {
        "name": one.name,
        "kind": one.kind,
        "ready": not one.problem,
        "problem": one.problem or None,
        "install": install_line([one]) or None,
        "extra": one.model and (one.model.connector_type.extra or None),
        "guarantee": one.model and (one.model.guarantee or None),
        "summary": one.model and summary_of(one.model),
    }


def description_data(one: Installed, model: type[Connector]) -> dict[str, Any]:
    """Return everything about a connector, for structured output."""
    return {
        **connector_data(one),
        "description": description_of(model),
        "example": model.example,
        "settings": [asdict(setting) for setting in settings_of(model)],
        "schema": config_schema(model),
    }


def description_lines(one: Installed, model: type[Connector]) -> Iterator[Text]:
    """Yield a connector's description, example and settings."""
    yield Text(shown(f"connector/{one.name} ({one.kind})"), "bold")
    yield Text(shown(f"\n{description_of(model)}\n"))
    if model.guarantee:
        yield Text(shown(f"Guarantee: {model.guarantee}"))
    if one.problem:
        remedy = f":\n  {line}" if (line := install_line([one])) else ""
        yield Text(shown(f"Not ready: {one.problem}{remedy}"), "yellow")
    yield Text("\nExample:", "bold")
    yield Text(shown(textwrap.indent(example_stage(model), "  ")))
    settings = settings_of(model)
    for heading, advanced in (("Settings", False), ("Advanced settings", True)):
        if chosen := [setting for setting in settings if setting.advanced == advanced]:
            yield Text(f"\n{heading}:", "bold")
            yield from map(_setting_lines, chosen)


def example_stage(model: type[Connector]) -> str:
    """Return the connector's example as an item of a manifest's `stages`."""
    name, kind = model.connector_type.name, model.connector_type.kind
    example = textwrap.indent(model.example.strip("\n"), "    ")
    return f"- id: {name}\n  {kind}: connector/{name}" + (example and f"\n  config:\n{example}")


def _setting_lines(setting: Setting) -> Text:
    notes = [
        setting.type.replace("`", ""),
        *(["required"] if setting.required else []),
        *([f"default: {setting.default}"] if setting.default else []),
    ]
    line = Text("  ")
    line.append(shown(setting.key), "cyan")
    line.append(shown(f" ({'; '.join(notes)})"))
    for text in textwrap.wrap(setting.description, WIDTH - 6, break_on_hyphens=False):
        line.append(f"\n      {shown(text)}")
    return line


def check_lines(checks: Sequence[StageCheck]) -> Iterator[Text]:
    """Yield the findings under their stage and host, and then the totals."""
    for one in checks:
        host = f", from {one.host}" if one.host else ""
        stage = f"{one.pipeline.removeprefix('default/')}: {one.stage}"
        yield Text(shown(f"{stage} (connector/{one.connector}{host})"), "bold")
        for finding in one.findings:
            line = Text("  ")
            line.append(f"{shown(finding.status):<7}", _STYLES.get(finding.status, ""))
            text = f"{finding.subject}: {finding.message}"
            text += f"\nnext: {finding.remedy}" if finding.remedy else ""
            line.append(shown(f"  {text}").replace("\n", "\n" + " " * 11))
            yield line
    totals = Counter(finding.status for one in checks for finding in one.findings)
    stages = counted(len({(one.pipeline, one.stage) for one in checks}), "stage")
    errors, warnings = (counted(totals[status] or "no", status) for status in ("error", "warning"))
    yield Text(f"checked {stages}: {errors}, {warnings}")


def check_data(one: StageCheck) -> dict[str, Any]:
    """Return the check of one stage from one host, for structured output."""
    return {
        "pipeline": one.pipeline,
        "stage": one.stage,
        "connector": one.connector,
        "host": one.host or None,
        "failed": one.failed,
        "findings": [
            {key: getattr(finding, key) for key in ("subject", "status", "message", "remedy")}
            for finding in one.findings
        ],
    }
