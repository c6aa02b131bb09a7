"""The walkthrough in docs/operate-raft.md produces the documented output."""

from __future__ import annotations

import re
import subprocess
import time
from pathlib import Path

import pytest
from cryptography import x509
from harness.typed_pages import ROOT, free_base, section, type_in

from conveyor_raft.transport.certificates import NodeCertificate

PAGE = ROOT / "docs" / "operate-raft.md"


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_walk(tmp_path: Path) -> None:
    """The walkthrough runs from the first start through a backup and recovery to a new cluster."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    base = free_base(6)
    ports = {f"700{number}": str(base + number) for number in (1, 2, 3)}
    ports |= {f"800{number}": str(base + 3 + number) for number in (1, 2, 3)}
    ports |= {"8000": str(base + 3)}
    type_in(section("docs/operate-raft.md", "Walkthrough"), tmp_path, ports)


def test_the_certificates_of_the_page_are_what_nodes_ask_for(tmp_path: Path) -> None:
    """The page's OpenSSL commands produce a valid node certificate."""
    (recipe,) = re.findall(r"```sh\n(openssl .*?)```", PAGE.read_text(), re.DOTALL)
    subprocess.run(["bash", "-ec", recipe], cwd=tmp_path, check=True, capture_output=True)
    chain, authorities = (
        x509.load_pem_x509_certificates((tmp_path / name).read_bytes())
        for name in ("node.pem", "ca.pem")
    )
    certificate = NodeCertificate.parse(chain, "example")
    assert certificate.node_id == 1
    assert not certificate.distrusted(authorities, time.time())
