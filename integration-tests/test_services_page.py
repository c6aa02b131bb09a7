"""The commands of docs/services.md run its sample without `conveyor dev`."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from harness.typed_pages import ROOT, free_base, section, type_in

CHECK = """
```console
$ until conveyor get pipelines | grep -q Completed; do sleep 0.5; done
$ python -c 'from shop import shop; print(*shop.execute("SELECT product, total FROM sales"))'
('tea', 6)
```
"""


@pytest.mark.long
def test_the_shop_runs_next_to_a_sidecar(tmp_path: Path) -> None:
    """The test uses free ports in place of the defaults."""
    page = (ROOT / "docs" / "services.md").read_text()
    parts = re.findall(r'```python title="shop.py"\n(.*?)```', page, re.DOTALL)
    (tmp_path / "shop.py").write_text("".join(parts))
    text = section("docs/services.md", "Run the services")
    (manifest,) = re.findall(r'```yaml title="shop.yaml"\n(.*?)```', text, re.DOTALL)
    (tmp_path / "shop.yaml").write_text(manifest)
    (tmp_path / "orders").mkdir()
    (tmp_path / "orders/monday.jsonl").write_text('{"product": "tea", "price": 3, "quantity": 2}\n')
    base = free_base(4)
    router, raft, sidecar, service = (str(base + number) for number in (1, 2, 3, 4))
    # On a busy machine, the router may take longer to start than one apply waits.
    apply = "until conveyor apply -f shop.yaml > apply.log 2>&1; do sleep 0.5; done"
    type_in(
        text.replace("$ conveyor apply -f shop.yaml", f"$ {apply}") + CHECK,
        tmp_path,
        {"50055": service},
        CONVEYOR_LISTEN_ADDR=f"127.0.0.1:{router}",
        CONVEYOR_RAFT_ADDR=f"127.0.0.1:{raft}",
        CONVEYOR_ENDPOINT=f"127.0.0.1:{router}",
        CLUSTER_ENDPOINT=f"127.0.0.1:{router}",
        GRPC_PORT=sidecar,
        DISCOVERY_START_PORT=service,
        DISCOVERY_END_PORT=service,
    )
