"""Apache Kafka in KRaft mode, from its jars on Maven Central. It needs a JDK 17 and Maven.

Every node is a broker and a controller. `TEST_KAFKA_VERSION` selects the version.
"""

from __future__ import annotations

import base64
import os
import subprocess
import uuid
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from confluent_kafka import Producer

from conveyor_cli.processes import free_ports
from harness.servers import kafka_security
from harness.servers.kafka_clients import administrator, wait_for
from harness.servers.process import START_TIMEOUT_S, ServerProcess, server_directory
from harness.servers.programs import cached, fetch, program

VERSION_VARIABLE = "TEST_KAFKA_VERSION"
VERSIONS = ("4.4.0", "4.0.2")
"""The tested versions; the first is the default."""
_REMEDY = "Install a JDK (17 or later) and Maven to run the Kafka tests."
_POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>conveyor</groupId><artifactId>kafka-server</artifactId><version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>{}</version>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version>
    </dependency>
  </dependencies>
</project>
"""
_JVM = (
    *("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"),
    "-Djava.net.preferIPv4Stack=true",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
)
"""Options for a fast start on few cores."""
_SETTINGS = {
    "process.roles": "broker,controller",
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "PLAINTEXT",
    "listener.security.protocol.map": (
        "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL"
    ),
    "auto.create.topics.enable": "false",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "3",
    "log.cleaner.dedupe.buffer.size": str(8 * 1024 * 1024),
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": "500",
    "broker.heartbeat.interval.ms": "500",
    "broker.session.timeout.ms": "4000",
}


def _chosen_version() -> str:
    return os.environ.get(VERSION_VARIABLE) or VERSIONS[0]


def _jars() -> str:
    """Return the class path of the server."""

    def build(directory: Path) -> None:
        maven = program("mvn", _REMEDY)
        directory.mkdir()
        (directory / "pom.xml").write_text(_POM.format(_chosen_version()))
        options = ("--batch-mode", "--quiet", "-DincludeScope=runtime", "-DoutputDirectory=libs")
        fetch([maven, *options, "dependency:copy-dependencies"], directory)

    program("java", _REMEDY)
    return str(cached(f"kafka-{_chosen_version()}", build) / "libs" / "*")


def _topic_policy(directory: Path) -> None:
    """Compile `ManagedTopicPolicy` into a directory."""
    source = Path(__file__).with_name("kafka_topic_policy.java")
    copy = directory / "ManagedTopicPolicy.java"
    copy.write_text(source.read_text())
    fetch([program("javac", _REMEDY), "-proc:none", "-cp", _jars(), copy])


def version() -> str:
    """Fetch the server and return its version."""
    _jars()
    return _chosen_version()


class KafkaCluster:
    """The brokers of one cluster. `kafka` starts them.

    Attributes:
        servers: Plaintext bootstrap servers, on which a client may do anything.
        brokers: The processes, by node ID from 1 on.
        sasl_servers: With `secured`, the SASL_PLAINTEXT listeners, on which ACLs apply.
        tls_servers: With `secured`, the SASL_SSL listeners.
        authority: With `secured`, the certificate that a TLS client has to trust.
    """

    def __init__(
        self, directory: Path, count: int, secured: bool, settings: Mapping[str, str]
    ) -> None:
        names = ["CONTROLLER", "PLAINTEXT", *(["SASL_PLAINTEXT", "SASL_SSL"] if secured else [])]
        ports = iter(free_ports(count * len(names)))
        nodes = range(1, count + 1)
        self._addresses = {n: {name: f"127.0.0.1:{next(ports)}" for name in names} for n in nodes}
        self.servers, self.sasl_servers, self.tls_servers = (
            ",".join(one[name] for one in self._addresses.values() if name in one)
            for name in ("PLAINTEXT", "SASL_PLAINTEXT", "SASL_SSL")
        )
        self.authority = directory / "certificate.pem"
        self._directory = directory
        self._class_path = os.pathsep.join([_jars(), str(directory)])
        self._settings = {
            **_SETTINGS,
            "controller.quorum.voters": ",".join(
                f"{node}@{one['CONTROLLER']}" for node, one in self._addresses.items()
            ),
            "offsets.topic.replication.factor": str(count),
            "transaction.state.log.replication.factor": str(count),
            "transaction.state.log.min.isr": str(min(count, 2)),
            "min.insync.replicas": str(min(count, 2)),
            **(kafka_security.settings(self.authority) if secured else {}),
            **settings,
        }
        if "create.topic.policy.class.name" in settings:
            _topic_policy(directory)
        self._started_at = dict.fromkeys(nodes, 0)
        """Where the current run of each broker begins in its log."""
        self.brokers = {node: self._broker(node) for node in nodes}

    def kill(self, node: int) -> None:
        """Kill a broker with SIGKILL."""
        self.brokers[node].stop()
        self._started_at[node] = self.brokers[node].log.stat().st_size

    def restart(self, node: int) -> None:
        """Start a killed broker, and wait until it serves clients."""
        self.brokers[node].start()

    def wait_until_replicated(self) -> None:
        """Wait until every replica of every partition is in sync."""
        client = administrator(self.servers)

        def is_in_sync() -> bool:
            topics = client.list_topics(timeout=5).topics.values()
            partitions = [one for topic in topics for one in topic.partitions.values()]
            return all(len(one.isrs) == len(one.replicas) for one in partitions)

        wait_for(is_in_sync, "all replicas to be in sync")

    def format_storage(self) -> None:
        """Initialize the data directories."""
        cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        arguments = ("format", f"--cluster-id={cluster_id}", "--config=server.properties")

        def run(broker: ServerProcess) -> None:
            with broker.log.open("ab") as log:
                done = subprocess.run(
                    self._java("kafka.tools.StorageTool", *arguments),
                    cwd=broker.log.parent,
                    stdout=log,
                    stderr=log,
                    timeout=START_TIMEOUT_S,
                    check=False,
                )
            assert not done.returncode, broker.log.read_text()[-3000:]

        with ThreadPoolExecutor() as threads:
            list(threads.map(run, self.brokers.values()))

    def _broker(self, node: int) -> ServerProcess:
        directory = self._directory / f"broker-{node}"
        directory.mkdir()
        listeners = [f"{name}://{address}" for name, address in self._addresses[node].items()]
        settings = {
            **self._settings,
            "node.id": node,
            "log.dirs": directory / "data",
            "listeners": ",".join(listeners),
            "advertised.listeners": ",".join(listeners[1:]),
        }
        lines = (f"{name}={value}\n" for name, value in settings.items())
        (directory / "server.properties").write_text("".join(lines))
        command = self._java("kafka.Kafka", "server.properties")
        # Linux shares CPU time by session, and each process of a test cluster has its own.
        is_ready = partial(self._has_started, node)
        return ServerProcess(command, directory, is_ready, start_new_session=True)

    def _java(self, *arguments: str) -> list[str]:
        return [str(program("java", _REMEDY)), *_JVM, "-cp", self._class_path, *arguments]

    def _has_started(self, node: int) -> bool:
        with self.brokers[node].log.open("rb") as log:
            log.seek(self._started_at[node])
            return b"Kafka Server started" in log.read()


@contextmanager
def kafka(
    brokers: int = 1, *, secured: bool = False, settings: Mapping[str, str] | None = None
) -> Iterator[KafkaCluster]:
    """Run a cluster.

    Args:
        brokers: How many.
        secured: Add listeners with SASL and TLS, and enforce ACLs on them.
        settings: Broker settings. The class `ManagedTopicPolicy` is available as a topic policy.
    """
    with server_directory("kafka") as directory, ExitStack() as stack:
        cluster = KafkaCluster(directory, brokers, secured, settings or {})
        cluster.format_storage()
        for broker in cluster.brokers.values():
            stack.callback(broker.stop)
            broker.launch()
        for broker in cluster.brokers.values():
            broker.wait_until_ready()
        # The first transactional producer waits for the creation of the transaction log.
        first = Producer(
            {"bootstrap.servers": cluster.servers, "transactional.id": "first", "log_level": 0}
        )
        first.init_transactions(START_TIMEOUT_S)
        del first
        yield cluster
