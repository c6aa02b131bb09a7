import subprocess
import sys
from importlib.metadata import EntryPoint

import pytest

from conveyor_connectors.catalog import GROUP, Catalog, ConnectorUnavailableError

STDOUT = "conveyor_connectors.stdout.sink:StdoutSink"


def catalog(*entries):
    return Catalog(EntryPoint(name, value, GROUP) for name, value in entries)


def test_a_broken_connector_disables_only_itself():
    found = catalog(("stdout.sink", STDOUT), ("broken.sink", "no_such_module:Sink"))
    with pytest.raises(ConnectorUnavailableError, match=r"'broken'.*No module named"):
        found.load("broken", "sink")
    assert found.load_runnable("stdout", "sink").connector_type.name == "stdout"


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ([("stdout.sink", STDOUT)], "no sink connector named 'mine'.*are: stdout"),
        ([("mine.sink", STDOUT), ("mine.sink", "other:Sink")], "each provide the sink connector"),
        ([("mine.sink", STDOUT)], r"must be ConnectorType\('mine', 'sink'\)"),
        ([("mine.sink", "json:loads")], "a subclass of Connector"),
    ],
)
def test_an_unusable_entry_is_explained(entries, message):
    with pytest.raises(ConnectorUnavailableError, match=message):
        catalog(*entries).load("mine", "sink")


def test_listing_connectors_imports_no_driver():
    script = """
import sys
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.config_schema import config_schema

models = [Catalog().load(*one) for one in Catalog().names()]
assert models and all(map(config_schema, models))
drivers = {module for model in models for module in model.connector_type.requires}
drivers.remove("grpc_tools")  # grpc imports the empty top-level package itself.
print(*sorted((drivers | {"botocore", "obstore", "grpc_tools.protoc"}) & set(sys.modules)), end="")
"""
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == ""
