"""`conveyor generate`. integration-tests/test_deploy_page.py runs its output."""

import json
import os
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path
from unittest import mock

import pytest
import yaml
from click.testing import CliRunner, Result

from conveyor_cli.errors import CommandFailed
from conveyor_cli.generate import dependencies
from conveyor_cli.generate.output import write_files
from conveyor_cli.main import cli

SERVICES = "import pytest\nfrom conveyor_sdk import sink\n@sink\ndef out(rows): ...\n"
MANIFEST = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: shop}
spec:
  stages:
    - {id: a, source: orders}
    - {id: b, sink: out, config: {x: "${AREA}", y: "${env:TOKEN}", z: "${file:pg/password}"}}
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    for name in dependencies.PACKAGES:
        version = metadata.version("conveyor-cli")
        (tmp_path / f"{name.replace('-', '_')}-{version}-py3-none-any.whl").touch()
    Path("services.py").write_text(SERVICES)
    Path("pipeline.yaml").write_text(MANIFEST)
    Path(".env").write_text("AREA=hunter2\nCONVEYOR_ENDPOINT=127.0.0.1:1\n")
    # Reading the metadata of every installed package is slow.
    monkeypatch.setattr(metadata, "packages_distributions", lambda: {"pytest": ["pytest"]})
    with mock.patch.dict(os.environ):
        yield


def generate(platform: str, *options: str, code: int = 0) -> Result:
    words = ["generate", platform, ".", "--out=deploy", "--conveyor=..", *options]
    result = CliRunner().invoke(cli, words, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


@pytest.mark.long
@pytest.mark.parametrize("platform", ["systemd", "compose", "kubernetes"])
def test_the_output_has_no_secret_and_names_no_conveyor_package(platform: str) -> None:
    Path("alias").symlink_to(".env")
    Path("requirements.txt").write_text("Conveyor_SDK  # a comment\n--no-index\n")
    generate(platform, "--include=*")
    files = [one for one in Path("deploy").rglob("*") if one.is_file()]
    assert not [one for one in files if b"hunter2" in one.read_bytes()]
    release = json.loads(Path("deploy/release/release.json").read_text())
    assert release["variables"] == ["AREA", "TOKEN"]
    requirements = Path("deploy/packages/project/requirements.txt").read_text()
    assert f"pytest=={pytest.__version__}\n" in requirements
    assert "conveyor" not in requirements.lower()


@pytest.mark.long
def test_new_code_changes_only_the_tag_of_the_project() -> None:
    tags = []
    for version in (1, 2):
        Path("version.py").write_text(f"VERSION = {version}")
        output = generate("kubernetes").output
        tags.append(yaml.safe_load(Path("deploy/kustomization.yaml").read_text())["images"])
    assert [old == new for old, new in zip(*tags, strict=True)] == [True, False]
    assert "3 written, 0 removed" in output


@pytest.mark.long
def test_a_resource_of_a_package_is_named_among_many_data_files() -> None:
    Path("billing").mkdir()
    Path("services.py").rename("billing/__init__.py")
    for name in ("billing/rates.json", *(f"{day}.csv" for day in range(9))):
        Path(name).touch()
    assert "only reads: billing/rates.json\n" in generate("systemd").output
    assert "rates.json" not in generate("systemd", "--include=billing").output


@pytest.mark.long
def test_a_unit_quotes_special_characters() -> None:
    Path("services.py").rename("50% $off.py")
    generate("systemd")
    unit = Path("deploy/units/conveyor-shop-app-50-off.service").read_text()
    assert 'serve "50%% $$off.py" ' in unit


@pytest.mark.long
@pytest.mark.parametrize(
    ("addition", "option", "message"),
    [
        ("  checkpoints: {every: 1h}", "--force", "cannot share the checkpoint directory"),
        ('  checkpoints: {every: 1h, to: "s3://${AREA}"}', "--force", "depends on a variable"),
        ("---\n" + MANIFEST.replace("shop", "b, namespace: b"), "--force", "in one namespace"),
        ("", "--out=.", "has files of the project"),
        ("", "--name=Shop!", "give --name"),
        ("", "--include=.env", "matches no file"),
        ("", "--conveyor=.", "neither the source nor"),
    ],
)
def test_a_rejected_project_writes_nothing(addition: str, option: str, message: str) -> None:
    Path("pipeline.yaml").write_text(MANIFEST + addition)
    assert message in generate("kubernetes", option, code=1).output
    assert not Path("deploy").exists()


def test_a_package_from_a_url_must_be_shipped() -> None:
    requirement = "pyyaml @ file:///fork"
    with pytest.raises(CommandFailed, match="may not be the package"):
        dependencies.pinned([requirement])
    assert dependencies.pinned([requirement], ["pyyaml"]) == ""


def test_an_edit_is_kept_until_it_conflicts() -> None:
    out = Path("out")
    write_files(out, {"a": b"1", "b": b"1", "c": b"1"}, force=False)
    (out / "a").write_text("mine")
    changes = write_files(out, {"a": b"1", "b": b"2"}, force=False)
    assert changes == {"written": ["b"], "removed": ["c"], "kept": ["a"]}
    for files in ({"a": b"2", "b": b"3"}, {"b": b"3"}):
        with pytest.raises(CommandFailed, match="overwrite your a in"):
            write_files(out, files, force=False)
    assert [(out / name).read_text() for name in "ab"] == ["mine", "2"]
    write_files(out, {"a": b"2"}, force=True)
    assert (out / "a").read_text() == "2"
