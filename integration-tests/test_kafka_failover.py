"""A Kafka source and the deduplication topic on three real brokers, which are killed."""

import asyncio
import os
import signal
from contextlib import aclosing

import pytest
from confluent_kafka import KafkaException
from harness.servers import kafka_clients as clients
from harness.servers.kafka import kafka

from conveyor_sdk import Busy, Reject
from conveyor_sdk.databases import KafkaDatabase
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.destinations.kafka.dedup import DEDUP_TOPIC, KafkaDedup
from conveyor_sdk.kafka_topics import KafkaTopic

pytestmark = [pytest.mark.servers, pytest.mark.long, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def cluster():
    with kafka(3) as running:
        yield running


async def read(topic, resume, count):
    """Return the offsets of the next messages. Like a sidecar, reopen the partition after Busy."""
    offsets = []
    async with asyncio.timeout(120):
        while True:
            try:
                async with aclosing(topic.records("0", resume)) as records:
                    async for _, offset in records:
                        offsets.append(offset)
                        resume = offset.log.offset(offset + 1)
                        if len(offsets) == count:
                            return offsets
            except Busy:
                await asyncio.sleep(0.5)


def wait_for_leader(cluster, name, node):
    def leads():
        return clients.partition_state(cluster.servers, name).leader == node

    clients.wait_for(leads, f"broker {node} to lead {name}")


def test_an_unresponsive_leader_does_not_look_like_an_empty_deduplication_topic():
    """A sink that found no deduplication records would write its last batch again."""
    with kafka() as single:
        database = KafkaDatabase(single.servers)
        database.written("stage")
        database.add([], "stage", Changes([], [], [Run(0, 1)]))
        records = KafkaDedup(database.client, DEDUP_TOPIC, "stage")
        assert records.read() == [Run(0, 1)]
        single.brokers[1].send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, single.brokers[1].pid, os.WSTOPPED)
        with pytest.raises(KafkaException, match="did not respond"):
            records.read()
        database.close()


def test_the_deduplication_topic_has_three_replicas(cluster, caplog):
    """The topic overrides the cluster's default of one replica, and an old topic gets a warning."""
    name = clients.unique("notes")
    assert KafkaDatabase(cluster.servers, notes=name).written("default/p/save") == []
    assert len(clients.partition_state(cluster.servers, name).replicas) == 3
    assert "replication factor" not in caplog.text
    compact = {"cleanup.policy": "compact"}
    earlier = clients.make_topic(cluster.servers, clients.unique("notes"), 1, compact, [1])
    assert KafkaDatabase(cluster.servers, notes=earlier).written("default/p/save") == []
    assert f"{earlier} has replication factor 1" in caplog.text


@pytest.mark.asyncio
async def test_a_source_continues_after_its_leader_is_killed(cluster):
    """An open reader and a stored position with an old leader epoch both continue."""
    name = clients.make_topic(cluster.servers, clients.unique("orders"), replicas=[1, 2, 3])
    clients.produce(cluster.servers, name, range(5))
    topic = KafkaTopic(cluster.servers, name)
    last = (await read(topic, None, 5))[-1]
    reading = asyncio.create_task(read(topic, last.log.offset(5), 5))

    def fail_over():
        cluster.kill(1)
        wait_for_leader(cluster, name, 2)
        clients.produce(cluster.servers, name, range(5, 10))
        cluster.restart(1)
        cluster.wait_until_replicated()

    await asyncio.to_thread(fail_over)
    assert await reading == [*range(5, 10)]
    assert await read(topic, last.log.offset(5), 5) == [*range(5, 10)]


@pytest.mark.asyncio
async def test_a_source_stops_after_an_unclean_election_replaced_what_it_read(cluster):
    """The new leader has other messages at offsets 3 to 5, and its log is longer."""
    servers = cluster.servers
    config = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    name = clients.make_topic(servers, clients.unique("unclean"), 1, config, [1, 2])
    clients.produce(servers, name, range(3))
    cluster.kill(2)
    clients.wait_for(lambda: clients.partition_state(servers, name).isrs == [1], "one replica")
    clients.produce(servers, name, range(3, 6))
    last = (await read(KafkaTopic(servers, name), None, 6))[-1]
    cluster.kill(1)
    cluster.restart(2)
    wait_for_leader(cluster, name, 2)
    clients.produce(servers, name, range(100, 110))
    cluster.restart(1)
    with pytest.raises(Reject, match="was truncated"):
        await read(KafkaTopic(servers, name), last.log.offset(6), 1)
    cluster.wait_until_replicated()
