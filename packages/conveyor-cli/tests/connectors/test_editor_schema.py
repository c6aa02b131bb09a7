"""The editor schema accepts what the connectors accept, and finds mistakes in their configs."""

import json

import pytest
import yaml
from click.testing import CliRunner
from jsonschema import Draft202012Validator

from conveyor_cli.connectors.installed import installed
from conveyor_cli.connectors.views import example_stage
from conveyor_cli.main import cli
from conveyor_connectors.catalog import Catalog

HEAD = {"apiVersion": "conveyor/v1", "metadata": {"name": "p"}}


def schema_of(*kind):
    return Draft202012Validator(json.loads(CliRunner().invoke(cli, ["schema", *kind]).stdout))


@pytest.fixture(scope="module")
def schema():
    return schema_of()


def pipeline(stage):
    stages = [{"id": "a", "source": "a"}, {"id": "b", **stage}]
    return {**HEAD, "kind": "Pipeline", "spec": {"stages": stages}}


@pytest.mark.long
def test_every_example_is_valid(schema):
    for one in installed(Catalog()):
        assert one.model is not None, one.problem
        (stage,) = yaml.safe_load(example_stage(one.model))
        schema.validate(pipeline(stage))
        stage["config"] = {**stage.get("config", {}), "noSuchKey": 1}
        assert not schema.is_valid(pipeline(stage)), one.name


@pytest.mark.parametrize(
    ("stage", "is_valid"),
    [
        ("{sink: connector/http}", False),
        ("{sink: connector/http, config: {url: 'https://a', method: GET}}", False),
        ("{sink: connector/http, config: {url: 'https://a', batchSize: 0}}", False),
        ("{sink: connector/http, config: {url: 'https://a', auth: {token: plain}}}", False),
        ("{sink: connector/http, config: {url: '${URL:-https://a}', batchSize: '${N}'}}", True),
        ("{sink: connector/http, config: {url: a, method: '${env:M}', headers: {A: 1}}}", True),
        ("{transform: connector/map, config: {steps: [{mask: [a]}, {cast: {a: date}}]}}", True),
        ("{transform: connector/map, config: {steps: [{mask: {feilds: [a]}}]}}", False),
        ("{transform: connector/dedupe, config: {key: id, within: 1h}}", True),
        ("{sink: connector/another, config: {anything: [1]}}", True),
    ],
)
def test_stages(schema, stage, is_valid):
    assert schema.is_valid(pipeline(yaml.safe_load(stage))) == is_valid


def test_a_service_document_may_leave_keys_to_its_stages(schema):
    for validator in (schema, schema_of("Sink")):
        spec = {"connector": "http", "config": {"method": "PUT"}}
        assert validator.is_valid({**HEAD, "kind": "Sink", "spec": spec})
        spec = {"connector": "http", "config": {"interval": "1m"}}
        assert not validator.is_valid({**HEAD, "kind": "Sink", "spec": spec})
        assert validator.is_valid({**HEAD, "kind": "Source", "spec": spec}) == (validator is schema)
