"""The samples of the operator's manual, run against a real cluster."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from harness.typed_pages import ROOT, free_base, type_in

from conveyor_config import RouterSettings, load_settings


def page(name: str) -> str:
    return (ROOT / "docs" / f"{name}.md").read_text()


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_cluster_is_formed_fixed_restored_and_upgraded(tmp_path: Path) -> None:
    """The other pages use the cluster that cluster.md starts, so they run before it is stopped."""
    base = free_base(30) // 10 * 10 + 10
    ports = {"5005": str(base)[:-1], "5006": str(base + 10)[:-1]}
    start, stop = page("cluster").split("\n## Stop the cluster\n")
    text = "".join([start, *map(page, ["backups", "upgrades", "scaling"]), stop])
    unused_port = str(base + 9)
    type_in(
        text,
        tmp_path,
        ports,
        GRPC_PORT="0",
        DISCOVERY_START_PORT=unused_port,
        DISCOVERY_END_PORT=unused_port,
    )


def test_the_sample_settings_file_is_overridden_by_variables_and_flags(tmp_path: Path) -> None:
    (sample,) = re.findall(r"```yaml.*?\n(.*?)```", page("configuration"), re.DOTALL)
    file = tmp_path / "router.yaml"
    file.write_text(sample)
    settings = load_settings(
        RouterSettings,
        file=file,
        environ={"CONVEYOR_LOG__LEVEL": "debug"},
        flags={"node_id": "2"},
        notify=print,
    )
    assert (settings.node_id, settings.log.level, settings.log.format) == (2, "debug", "text")
