"""A Kafka source's stored position survives retention and detects a recreated topic."""

import asyncio

import pytest
from harness.apps import app
from harness.deployment import deployed
from harness.servers import kafka_clients as clients

from conveyor_cli.processes import wait_until

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: copy}
spec: {source: original, sink: copy, delivery: exactly-once}
"""


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_a_position_survives_retention_and_detects_a_recreated_topic(kafka, tmp_path):
    servers = kafka.servers
    original, copy = (clients.make_topic(servers, clients.unique(one)) for one in ("from", "to"))
    topics = {"KAFKA_SERVERS": servers, "KAFKA_FROM": original, "KAFKA_TO": copy}
    async with deployed(tmp_path, routers=1) as running:

        async def committed(offset):
            async def reached():
                status = await running.admin.pipeline_status("copy")
                return [one.ordinal for one in status.positions] == [offset]

            await wait_until(reached, f"offset {offset}", timeout_seconds=90)

        def while_down(change):
            service.kill()
            service.join(30)
            change()
            service.start()

        def expire_and_append():
            clients.delete_records(servers, original, 2)
            clients.produce(servers, original, [b"b"])

        def recreate():
            clients.delete_topic(servers, original)
            clients.make_topic(servers, original)
            clients.produce(servers, original, range(5))

        service, _ = running.cluster.add_service("copy", app("kafka_copy"), topics)
        running.cluster.start()
        await running.wait_for_services(2)
        await running.apply_documents(PIPELINE)
        clients.open_transaction(servers, original, b"a").commit_transaction()
        await committed(2)  # after the commit marker
        await asyncio.to_thread(while_down, expire_and_append)
        await committed(3)
        await asyncio.to_thread(while_down, recreate)
        await running.tells(f"topic {original} was recreated", "why", "copy")
        assert "from 3 to the beginning" in await running.conveyor("seek", "copy", "--to", "start")
        await committed(5)
    found = [message.value() for message in clients.committed(servers, copy)]
    assert sorted(found) == [b"0", b"1", b"2", b"3", b"4", b"a", b"b"]
