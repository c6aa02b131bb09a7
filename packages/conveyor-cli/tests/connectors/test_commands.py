"""`conveyor connectors`, without a cluster."""

import json
import socket
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from conveyor_cli.main import cli
from conveyor_cli.processes import free_ports
from conveyor_connectors.catalog import Catalog

PIPELINE = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: p}
spec:
  stages:
    - {id: in, source: mine}
    - id: out
      sink: connector/http
      config: {url: "http://127.0.0.1:${env:API_PORT}/", auth: {token: "${file:token}"}}
"""


def run(*words):
    return CliRunner().invoke(cli, ["connectors", *words])


def listed(*words):
    rows = json.loads(run("list", "-o", "json", *words).stdout)["connectors"]
    return {(one["name"], one["kind"]): one for one in rows}


def test_every_connector_is_listed_with_its_guarantee():
    rows = listed()
    assert sorted(rows) == Catalog().names()
    assert all(one["guarantee"] and one["summary"] for one in rows.values())
    assert {kind for _, kind in listed("--kind", "sink")} == {"sink"}
    assert "generate source ready exactly once" in " ".join(run("list").stdout.split())


def test_the_install_line_names_only_third_party_packages(monkeypatch):
    monkeypatch.setitem(sys.modules, "re2", None)
    row = listed()["map", "transform"]
    assert not row["ready"]
    assert row["install"].startswith("pip install '")
    assert all(name in row["install"] for name in ("google-re2>=", "pyarrow>=", "cel-expr-python"))
    assert "conveyor" not in row["install"]
    assert "needs extra map" in run("list").stdout
    assert row["install"] in run("describe", "map").stdout


def test_a_broken_package_disables_only_its_connector(tmp_path, monkeypatch):
    package = tmp_path / "acme-1.0.dist-info"
    package.mkdir()
    (package / "METADATA").write_text("Metadata-Version: 2.1\nName: acme\nVersion: 1.0\n")
    (package / "entry_points.txt").write_text("[conveyor.connectors]\nacme.sink = acme:Sink\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert "acme sink broken" in " ".join(run("list").stdout.split())
    described = run("describe", "acme")
    assert described.exit_code == 1
    assert "cannot load the sink connector 'acme' of acme" in described.stderr
    assert CliRunner().invoke(cli, ["schema", "Sink"]).exit_code == 0


def test_a_description_has_nested_and_advanced_settings():
    usual, _, advanced = run("describe", "http", "--kind", "sink").stdout.partition("Advanced")
    assert "  sink: connector/http" in usual
    assert "auth.oauth2.clientSecret (secret; required)" in usual
    assert "batchSize (integer, 1 to 10000; default: 100)" in usual
    assert "requestTimeout (duration; default: 20s)" in advanced
    (described,) = json.loads(run("describe", "connector/map", "-o", "json").stdout)["connectors"]
    assert "steps[].cast.*.timeZone" in [one["key"] for one in described["settings"]]


def test_an_unknown_name_gets_a_suggestion():
    result = run("describe", "htp")
    assert result.exit_code == 3
    assert "did you mean http?" in result.stderr


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Check a project from another directory, while nothing listens at the routers' address."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CONVEYOR_SECRETS_DIR", "secrets")
    for directory in ("shop", "secrets"):
        Path(directory).mkdir()
    Path("shop/p.yaml").write_text(PIPELINE)
    Path("secrets/token").write_text("hunter2\n")
    router = f"127.0.0.1:{free_ports(1)[0]}"
    return lambda *words: run("check", "-f", "shop/p.yaml", "-e", router, *words)


@pytest.mark.long
@pytest.mark.processes
def test_a_project_is_checked_under_the_policy_of_dev(check, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv("API_PORT", str(server.getsockname()[1]))
        allowed = check()
        Path("shop/policy.yaml").write_text("connectors: [http]\n")
        denied = check("-o", "json")
    assert allowed.exit_code == 0, allowed.output
    assert "accepts connections" in allowed.stdout
    assert allowed.stdout.endswith("checked 1 stage: no errors, no warnings\n")
    assert denied.exit_code == 1
    (checked,) = json.loads(denied.stdout)["checks"]
    assert "extend `connect`" in checked["findings"][-1]["message"]
    assert not Path("shop/.conveyor").exists()


def test_a_missing_secret_and_an_invalid_policy_are_named(check):
    missing = check()
    assert missing.exit_code == 1
    assert "${env:API_PORT} has no value: the variable is not set" in missing.stdout
    Path("strict.yaml").write_text("connectors: [http]\nconect: []\n")
    assert "strict.yaml:2: conect: unknown key" in check("--policy", "strict.yaml").stderr
