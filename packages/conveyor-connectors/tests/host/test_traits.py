"""The origin and the storage name are stored, so their forms are fixed."""

from typing import Annotated

import pytest

from conveyor_connectors import Connector, ConnectorType, Count, Mark
from conveyor_connectors.host.stages import storage_name
from conveyor_connectors.host.traits import configured_origin, uses_local_paths, whole_origin
from conveyor_connectors.validation import parse_config
from conveyor_registry.model.nested_config import flatten
from conveyor_sdk.wire.connectors_pb2 import ConnectorStage


class Tables(Connector):
    connector_type = ConnectorType("tables", "source")

    url: Annotated[str, Mark.ORIGIN] = ""
    tables: Annotated[tuple[str, ...], Mark.ORIGIN] = ()
    shard: Annotated[Count, Mark.ORIGIN] = 0
    path: Annotated[str | None, Mark.PATH] = None

    def build(self, stage):
        raise NotImplementedError


@pytest.mark.parametrize(
    ("config", "origin"),
    [
        ({"shard": "0", "path": "x"}, "tables"),
        ({"tables": ["b", "a"], "shard": "1"}, 'tables shard=1 tables=["b","a"]'),
        ({"url": "pg://ann:p@ss@db/shop"}, "tables url=pg://db/shop"),
        ({"url": "pg://bob:${env:KEY}@db/shop"}, "tables url=pg://db/shop"),
        ({"url": "https://api/x?key=${env:KEY}"}, "tables url=https://api/x?key=***"),
        ({"url": "${env:KEY}", "tables": ["hidden"]}, 'tables tables=["hidden"] url=***'),
    ],
)
def test_the_origin_omits_defaults_logins_and_secrets(config, origin):
    written = flatten(config)
    resolved = {key: text.replace("${env:KEY}", "hidden") for key, text in written.items()}
    assert configured_origin(parse_config(Tables, resolved, written=written), written) == origin


def test_long_origins_stay_distinct():
    first, second = whole_origin("x" * 300, "a"), whole_origin("x" * 300, "b")
    assert first != second
    assert len(first) == 256


@pytest.mark.parametrize(
    ("path", "is_local"), [(None, False), ("s3://b/p", False), ("in/*", True), ("file:///in", True)]
)
def test_only_local_paths_tie_a_stage_to_its_host(path, is_local):
    assert uses_local_paths(Tables(path=path)) is is_local


def test_storage_survives_a_rename_but_not_a_reset_or_a_new_pipeline():
    def name(**changes):
        fields = {"pipeline": "shop/orders", "stage": "a", "storage_id": "a", "incarnation": 1}
        return storage_name(ConnectorStage(**fields | changes))

    assert name() == name(stage="b") == "orders-2a29ce5a9fb4796f"
    assert len({name(), name(storage_id="a+1"), name(incarnation=2)}) == 3
