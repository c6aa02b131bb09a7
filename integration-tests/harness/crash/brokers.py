"""Chooses the Kafka broker that a case kills, at the moment when its sink commits.

`only` is the broker of a single-node cluster, which is restarted at once. The other victims are one
of three brokers, which stays down until the case ends, so that the cluster has to fail over.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from conveyor_sdk.destinations.kafka.dedup import DEDUP_TOPIC
from harness.servers.kafka_clients import coordinator, partition_state

VICTIMS = ("only", "leader", "coordinator", "deduplication")
"""The last is the leader of the deduplication topic."""
RECOVERY_SECONDS_MAX = 60.0


class BrokerVictim(NamedTuple):
    """One of `VICTIMS`, and the process IDs of the cluster's brokers by node ID."""

    role: str
    pids: Mapping[int, int]

    def pid(self, servers: str, topic: str, stage: str) -> int:
        """Return the process that has the role for a sink."""
        if self.role == "coordinator":
            return self.pids[coordinator(servers, f"conveyor {stage}")]
        name = DEDUP_TOPIC if self.role == "deduplication" else topic
        return self.pids[partition_state(servers, name).leader]
