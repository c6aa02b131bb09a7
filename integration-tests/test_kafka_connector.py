"""The `kafka` connectors in a real pipeline: exactly once, a seek to a time, and visible lag."""

import json
import re
import signal
import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions
from harness.dev_session import running
from harness.servers import kafka_clients as clients

from conveyor_cli.processes import program

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: copy}
spec:
  delivery: exactly-once
  stages:
    - {id: in, source: connector/kafka, config: {brokers: "BROKERS", topic: FROM, group: FROM}}
    - {id: out, sink: connector/kafka, config: {brokers: "BROKERS", topic: INTO, key: n}}
"""


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_seek_to_a_time_replays_every_partition_from_there(kafka, tmp_path):
    servers, now = kafka.servers, datetime.now(UTC)
    original = clients.make_topic(servers, clients.unique("from"), 2)
    copy = clients.make_topic(servers, clients.unique("to"))
    for age in (40, 30, 20, 10):
        timestamp = int((now - timedelta(seconds=age)).timestamp() * 1000)
        value = b'{"n": %d}' % age
        clients.produce(servers, original, [value], timestamp=timestamp, partition=age % 20 // 10)
    manifest = PIPELINE.replace("BROKERS", servers).replace("FROM", original).replace("INTO", copy)
    (tmp_path / "copy.yaml").write_text(manifest)
    (tmp_path / "policy.yaml").write_text('connectors: [kafka]\nconnect: ["localhost:*"]\n')
    client, log = clients.administrator(servers), tmp_path / "dev.log"

    def copied():
        return sorted(json.loads(one.value())["n"] for one in clients.committed(servers, copy))

    def group_offsets():
        asked = client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(original)])
        return [one.offset for one in asked[original].result().topic_partitions]

    def seek(target):
        address = re.findall(r"started at ([\d.:]+)", log.read_text())[-1]
        command = [program("conveyor"), "--endpoint", address, "seek", "copy", "--to", target, "-y"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    with running(tmp_path, signal.SIGINT) as wait_for:
        wait_for(lambda: "default/copy created" in log.read_text())
        wait_for(lambda: "4 written" in log.read_text().partition("default/copy created")[2])
        wait_for(lambda: group_offsets() == [2, 2])
        assert copied() == [10, 20, 30, 40]
        assert "has no time zone" in seek("2026-01-31T12:00:00").stderr
        assert "is in the future" in seek((now + timedelta(days=1)).isoformat()).stderr
        moved = seek((now - timedelta(seconds=25)).isoformat())
        assert "if the new position is an earlier one" in moved.stdout, moved.stderr
        wait_for(lambda: len(copied()) >= 6)
    assert copied() == [10, 10, 20, 20, 30, 40]
