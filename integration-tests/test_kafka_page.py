"""The samples of docs/kafka.md, run against a real broker."""

import re
from pathlib import Path

import pytest
from harness.servers import kafka_clients as clients
from harness.servers.kafka_security import PASSWORD

from conveyor_sdk.testing import run_pipeline, source_of

PAGE = Path(__file__).parents[1] / "docs" / "kafka.md"


@pytest.mark.long
def test_the_samples_copy_a_topic_and_log_in(kafka, monkeypatch):
    orders, sales = (clients.make_topic(kafka.servers, clients.unique(one)) for one in "ab")
    clients.produce(kafka.servers, orders, [b'{"product":"tea"}'])
    clients.allow(kafka.servers, "source", "TOPIC", orders, ["READ"])
    login = {"USER": "source", "PASSWORD": PASSWORD, "CA_FILE": str(kafka.authority)}
    for name, value in login.items():
        monkeypatch.setenv(f"KAFKA_{name}", value)
    code = "".join(re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL))
    real = {"kafka:9092": kafka.servers, "kafka:9093": kafka.tls_servers}
    for shown, value in {**real, "orders": orders, "sales": sales}.items():
        code = code.replace(f'"{shown}"', f'"{value}"')
    page = {"__name__": "page"}
    exec(code, page)
    assert not run_pipeline(page["orders"], page["sales"], records=1).dead_letters
    (message,) = clients.committed(kafka.servers, sales)
    assert (message.key(), message.value()) == (b"tea", b'{"product":"tea"}')
    assert not run_pipeline(source_of([{"product": "rum"}]), page["sales_tables"]).dead_letters
    message = clients.committed(kafka.servers, sales)[1]
    assert (message.key(), message.value()) == (b"rum", b'{"product":"rum"}')
    assert page["secured_topic"]._client.partitions(orders) == 1
