import psycopg
import pytest
from harness.servers.postgresql import LOGICAL, postgresql_server

from conveyor_connectors.postgres.cdc.source import PostgresCdcSource
from conveyor_connectors.testing import SourceConformance
from conveyor_connectors.testing.background import wait_until

PASSWORD = "p@ss: wörd"


@pytest.fixture(scope="module")
def server():
    with postgresql_server(**LOGICAL, fsync="off") as one:
        rules = one.data / "pg_hba.conf"
        rules.write_text("host all reader 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
        with psycopg.connect(one.uri) as connection:
            connection.execute(f"CREATE USER reader SUPERUSER PASSWORD '{PASSWORD}'")
            connection.execute("SELECT pg_reload_conf()")
        yield one


@pytest.mark.long
@pytest.mark.servers
class TestPostgresCdc(SourceConformance):
    connector, promises = PostgresCdcSource, ("addresses", "needs_order", "secrets")
    cannot_store = ("\0",)

    @pytest.fixture(autouse=True)
    def _connect(self, server):
        self.port = server.port
        with psycopg.connect(server.uri, autocommit=True) as self.db:
            yield

    def create(self, place):
        self.db.execute(f"CREATE TABLE {place.name} (id bigint PRIMARY KEY, name text)")
        url = f"postgresql://reader@127.0.0.1:{place.relay('127.0.0.1', self.port)}/postgres"
        names = dict.fromkeys(("tables", "slot", "publication"), place.name)
        return {"url": url, "password": PASSWORD, "batchSize": 7, **names}

    def seed(self, place, rows):
        with self.db.cursor().copy(f"COPY {place.name} FROM STDIN") as copy:
            for row in rows:
                copy.write_row((row["id"], row["name"]))

    def expire(self, place):
        drop = (
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
            " WHERE slot_name = %s AND NOT active"
        )
        wait_until(lambda: self.db.execute(drop, [place.name]).rowcount, "an idle slot", 60)
