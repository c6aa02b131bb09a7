"""Fetch the servers and print their versions, so that no test waits for a download."""

from __future__ import annotations

import sys

from harness.servers import (
    kafka,
    minio,
    mosquitto,
    mysql,
    nats,
    nginx,
    pgbouncer,
    postgresql,
    rabbitmq,
    redis,
    schema_registry,
)
from harness.servers.programs import ServerUnavailableError, servers_are_required

SERVERS = {
    "Kafka": kafka.version,
    "Apicurio Registry": schema_registry.version,
    "PostgreSQL": postgresql.version,
    "PgBouncer": pgbouncer.version,
    "MySQL or MariaDB": mysql.version,
    "MinIO": minio.version,
    "nginx": nginx.version,
    "NATS": nats.version,
    "RabbitMQ": rabbitmq.version,
    "Redis": redis.version,
    "Mosquitto": mosquitto.version,
}


def main() -> int:
    """Return the exit code: 1 if a server is required and unavailable."""
    is_complete = True
    for name, version in SERVERS.items():
        try:
            print(name, version(), flush=True)
        except ServerUnavailableError as error:
            print(f"{name} is unavailable: {error}", flush=True)
            is_complete = False
    return int(servers_are_required() and not is_complete)


if __name__ == "__main__":
    sys.exit(main())
