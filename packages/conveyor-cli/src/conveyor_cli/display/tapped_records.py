"""Render a tapped record as one line."""

import json
from typing import Any

from conveyor_cli.errors import shown


def as_line(data: dict[str, Any]) -> str:
    """Return the record's time, stage, metadata and value as one line."""
    words = [data["at"][11:23].rstrip("Z"), data["stage"]]
    if data["attempt"] > 1:
        words.append(f"(attempt {data['attempt']})")
    words += [f"{name}={data[name]}" for name in ("key", "type", "event_time") if data[name]]
    words += [f"{name}:{value}" for name, value in data["headers"].items()]
    value = data["value"]
    words.append(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
    return shown("  ".join(words))
