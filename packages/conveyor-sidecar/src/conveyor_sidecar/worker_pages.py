"""Merges the metrics of all workers into one page, adding a `worker` label."""

from __future__ import annotations

from collections.abc import Mapping


def merged(pages: Mapping[int, bytes]) -> bytes:
    """Merge pages in the Prometheus text format, given by worker number."""
    heads: dict[str, list[str]] = {}
    series: dict[str, list[str]] = {}
    for number, page in sorted(pages.items()):
        family = ""
        for line in page.decode().splitlines():
            if line.startswith("#"):
                family = line.split(" ", 3)[2]
                head = heads.setdefault(family, [])
                if line not in head:
                    head.append(line)
            elif line:
                series.setdefault(family, []).append(_labelled(line, number))
    lines = [line for name, head in heads.items() for line in (*head, *series.get(name, ()))]
    return "".join(f"{line}\n" for line in lines).encode()


def _labelled(line: str, number: int) -> str:
    name, _, rest = line.partition(" ")
    if "{" in name:
        name, _, rest = line.partition("{")
        return f'{name}{{worker="{number}",{rest}'
    return f'{name}{{worker="{number}"}} {rest}'
