from contextlib import closing
from dataclasses import replace

import pytest

from conveyor_connectors.duckdb.sink import DuckdbSink
from conveyor_connectors.duckdb.source import DuckdbSource
from conveyor_connectors.mysql.sink import MysqlSink
from conveyor_connectors.mysql.source import MysqlSource
from conveyor_connectors.postgres.sink import PostgresSink
from conveyor_connectors.postgres.source import PostgresSource
from conveyor_connectors.shared.change_records import VERSION, SourceTable, version
from conveyor_connectors.sqlite.sink import SqliteSink
from conveyor_connectors.sqlite.source import SqliteSource
from conveyor_connectors.testing import SinkConformance, SourceConformance

SINK = ("transactional", "idempotent")
PASSWORD = "p@ss:wörd'"


class Sql:
    @pytest.fixture(autouse=True)
    def _database(self, request):
        self.shared = request.getfixturevalue(f"{self.connector.connector_type.name}_db")

    def db(self, place):
        return replace(self.shared, directory=place.directory)

    def config(self, place, **more):
        db = self.db(place)
        config = db.config(table=place.name, **more)
        if db.port:
            user = db.name if "secrets" in self.promises else None
            config["url"] = db.url(user, place.relay("127.0.0.1", db.port))
        if "secrets" in self.promises:
            quoted = PASSWORD.replace("'", "''")
            db.sql(
                f"CREATE USER IF NOT EXISTS {db.name} IDENTIFIED BY '{quoted}'",
                f"GRANT ALL ON {db.name}.* TO {db.name}",
            )
            config["password"] = PASSWORD
        return config

    def retried(self, action):
        """DuckDB rejects a second connection while the connector has the file open."""
        if self.shared.dialect != "duckdb":
            return action()
        import duckdb

        from conveyor_connectors.testing.background import wait_until

        results = []

        def attempt():
            try:
                results.append(action())
            except (duckdb.ConnectionException, duckdb.IOException, duckdb.BinderException):
                return None
            return True

        wait_until(attempt, "the file", 30)
        return results[0]


class SinkTests(Sql, SinkConformance):
    def create(self, place):
        upsert = {"mode": "upsert", "key": "id"} if "needs_order" in self.promises else {}
        return self.config(place, **upsert)

    def read(self, place):
        db = self.db(place)
        if not (db.port or db.path.exists()):
            return []
        listing = "SELECT 1 FROM information_schema.tables WHERE table_name"
        listing = "SELECT 1 FROM sqlite_master WHERE name" if db.dialect == "sqlite" else listing
        listing += f" = '{place.name}'"
        listing += " AND table_schema = DATABASE()" if db.dialect == "mysql" else ""
        return self.retried(lambda: db.sql(listing) and db.sql(f"SELECT * FROM {place.name}"))


@pytest.mark.long
class ChangeSinkTests(SinkTests):
    def create(self, place):
        return self.config(place, mode="changes")

    def headers(self, offset):
        source = SourceTable("postgres", "shop", "public", "t", ("id",))
        types = {"id": "integer", "name": "text"}
        return source.headers(types)["update"] | {VERSION: version(1, offset)}


class SourceTests(Sql, SourceConformance):
    def create(self, place):
        self.db(place).sql(f"CREATE TABLE {place.name} (id BIGINT PRIMARY KEY, name TEXT)")
        if self.shared.dialect == "mysql":
            self.db(place).sql(f"ALTER TABLE {place.name} MODIFY name LONGTEXT")
        polling = {} if "bounded" in self.promises else {"interval": "20ms"}
        return self.config(place, batchSize="7", **polling)

    def seed(self, place, rows):
        db = self.db(place)
        marks = ", ".join(["(%s, %s)" if db.port else "(?, ?)"] * len(rows))
        values = [value for row in rows for value in (row["id"], row["name"])]

        def insert():
            with closing(db.connect()) as connection, closing(connection.cursor()) as cursor:
                cursor.execute(f"INSERT INTO {place.name} VALUES {marks}", values)

        if rows:
            self.retried(insert)


class TestSqliteSink(SinkTests):
    connector, promises = SqliteSink, (*SINK, "paths")


@pytest.mark.long
class TestDuckdbSink(SinkTests):
    connector, promises = DuckdbSink, (*SINK, "needs_order", "paths")


@pytest.mark.long
class TestDuckdbAppendingSink(SinkTests):
    connector, promises = DuckdbSink, (*SINK, "paths")


@pytest.mark.long
@pytest.mark.servers
class TestPostgresSink(SinkTests):
    connector, promises = PostgresSink, (*SINK, "needs_order", "addresses")


@pytest.mark.long
@pytest.mark.servers
class TestMysqlSink(SinkTests):
    connector, promises = MysqlSink, (*SINK, "needs_order", "addresses", "secrets")


@pytest.mark.long
@pytest.mark.servers
class TestMysqlAppendingSink(SinkTests):
    connector, promises = MysqlSink, (*SINK, "addresses")


class TestSqliteChangeSink(ChangeSinkTests):
    connector, promises = SqliteSink, (*SINK, "needs_order", "paths")


class TestDuckdbChangeSink(ChangeSinkTests):
    connector, promises = DuckdbSink, (*SINK, "needs_order", "paths")


@pytest.mark.servers
class TestPostgresChangeSink(ChangeSinkTests):
    connector, promises = PostgresSink, (*SINK, "needs_order", "addresses")


@pytest.mark.servers
class TestMysqlChangeSink(ChangeSinkTests):
    connector, promises = MysqlSink, (*SINK, "needs_order", "addresses", "secrets")


class TestSqliteSource(SourceTests):
    connector, promises = SqliteSource, ("bounded", "paths")


@pytest.mark.long
class TestDuckdbSource(SourceTests):
    connector, promises = DuckdbSource, ("bounded", "paths")


@pytest.mark.long
@pytest.mark.servers
class TestPostgresSource(SourceTests):
    connector, promises = PostgresSource, ("addresses",)
    cannot_store = ("\0",)


@pytest.mark.long
@pytest.mark.servers
class TestMysqlSource(SourceTests):
    connector, promises = MysqlSource, ("addresses", "secrets")
