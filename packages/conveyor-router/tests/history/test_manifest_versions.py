"""Manifest versions omit pauses and secrets, and are bounded."""

import pytest

from conveyor_operations.pipelines.pausing import enable
from conveyor_registry.model import document_of
from conveyor_registry.model.short_pause import label_text
from conveyor_router.dashboard.history_data import manifest
from conveyor_router.history.manifests import BYTES_MAX, VERSIONS_MAX, Version, redacted, retained


@pytest.mark.parametrize(
    "config",
    [
        {"sasl.password": "hunter2"},
        {"clientSecret": "hunter2"},
        {"credentials": {"files": ["hunter2"]}},
        {"headers": {"Authorization": "Bearer hunter2", "X-Api-Key": "hunter2"}},
        {"token": "${env:PREFIX}hunter2"},
        {"url": "postgresql://ann:a@/hunter2@db/shop"},
        {"url": "postgresql://${env:USER}:hunter2@db/shop"},
        {"url": "https://example.com/?a=1&access_token=hunter2"},
        {"dsn": "host=db password='a hunter2'"},
        {"options": '{"password": "hunter2"}'},
        {"tls": "-----BEGIN EC PRIVATE KEY-----\nhunter2"},
    ],
)
def test_inline_secrets_are_masked(config):
    assert "hunter2" not in str(redacted(config))


def test_references_and_other_values_remain():
    config = {
        "password": "${file:pg/password}",
        "url": "postgresql://${env:USER}:${env:PASSWORD}@db:5432/shop",
        "key": ["id"],
        "when": 'header.token == "a"',
        "max_tokens": 5,
    }
    assert redacted(config) == config


def test_versions_are_limited_in_number_and_size():
    many = [Version(number, number, b"%d" % (number % 2), b"") for number in range(50)]
    assert retained(many + many) == many[-VERSIONS_MAX:]
    large = [one._replace(document=bytes(BYTES_MAX)) for one in many]
    assert retained(large) == large[-2:]


@pytest.mark.asyncio
async def test_only_deploys_are_versions(cluster):
    store = cluster.leader.plane.history

    def deploy(**config):
        stages = [{"id": "in", "source": "in"}, {"id": "out", "sink": "out", "config": config}]
        return cluster.admin.apply([cluster.pipeline(stages=stages)])

    for change in (
        deploy(table="a"),
        enable(cluster.admin, "", "flights", enabled=False, pause=label_text(60, "me")),
        enable(cluster.admin, "", "flights", enabled=True),
        deploy(table="b", password="1234"),
        deploy(table="b", password="5678"),
    ):
        await change
        store.observe(await cluster.leader.state())
    versions = store.pipelines["default/flights"].versions
    assert [one.version for one in versions] == [1, 4, 5]
    changes = [" ".join(one.split()) for one in manifest(versions, 4)["changes"] if one[0] in "+-"]
    assert changes == ["- table: a", "+ password: '***'", "+ table: b"]
    newest = manifest(versions, 0)
    assert (newest["previous"], newest["changes"]) == (4, [])
    assert document_of(versions[0].plain()).id == "default/flights"
