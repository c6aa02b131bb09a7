"""The import of a project's state, and the updates of its code."""

import io
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_cli.deploy.code_updates import update_code
from conveyor_cli.deploy.release import Release
from conveyor_cli.deploy.state_archive import pack, unpack
from conveyor_cli.deploy.volume import Phase, Volume
from conveyor_cli.dev.state_directory import state_directory
from conveyor_cli.errors import CommandFailed
from conveyor_cli.main import cli

FILE = Path(__file__)


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Volume]:
    with (made := Volume(tmp_path)).locked():
        yield made


def archive(*names: str) -> io.BytesIO:
    output = io.BytesIO()
    pack(dict.fromkeys((*names, "deployment/routers.backup"), FILE), output)
    return io.BytesIO(output.getvalue())


def test_an_import_replaces_an_unused_one_but_no_other_state(volume: Volume) -> None:
    unpack(archive("project/a-wal"), volume)
    assert unpack(archive("project/ä\n"), volume) == 2
    (copy,) = (volume.path / "project").iterdir()
    assert (copy.name, copy.stat().st_mtime_ns) == ("ä\n", FILE.stat().st_mtime_ns)
    volume.enter(Phase.STARTED)
    with pytest.raises(CommandFailed, match="already has state"):
        unpack(archive(), volume)
    assert copy.read_bytes() == FILE.read_bytes()


def test_an_import_overwrites_no_file(volume: Volume) -> None:
    (volume.path / "project/a").write_text("mine")
    for _ in range(2):
        with pytest.raises(CommandFailed, match="already exists"):
            unpack(archive("project/a"), volume)
    assert (volume.path / "project/a").read_text() == "mine"


@settings(max_examples=25)
@given(st.data())
def test_a_truncated_or_damaged_archive_imports_nothing(data: st.DataObject) -> None:
    whole = archive("project/a").getvalue()
    cuts = st.integers(1, len(whole)).map(lambda count: whole[:-count])
    damaged = data.draw(cuts | st.just(whole[:-8] + bytes(8)) | st.binary())
    with tempfile.TemporaryDirectory() as directory, (volume := Volume(Path(directory))).locked():
        with pytest.raises(CommandFailed, match="nothing was imported"):
            unpack(io.BytesIO(damaged), volume)
        assert volume.phase == Phase.NEW
        assert not list((volume.path / "project").iterdir())


@pytest.mark.parametrize("name", ["project/../a", "other/a", "deployment/phase"])
def test_an_unexpected_name_is_rejected(volume: Volume, name: str) -> None:
    with pytest.raises(CommandFailed, match="unexpected entry"):
        unpack(archive(name), volume)


def test_a_release_replaces_code_but_never_data(volume: Volume) -> None:
    code, work = volume.path / "code", volume.path / "project"
    code.mkdir()
    for name in ("old.py", "included.sqlite"):
        (code / name).write_text("1")
    update_code(code, volume)
    (work / "included.sqlite").write_text("state")
    (code / "old.py").rename(code / "new.py")
    with pytest.raises(CommandFailed, match=r"would overwrite included\.sqlite"):
        update_code(code, volume)
    (code / "included.sqlite").unlink()
    update_code(code, volume)
    found = {one.name: one.read_text() for one in work.iterdir()}
    assert found == {"new.py": "1", "included.sqlite": "state"}


def test_an_incomplete_export_is_rejected(tmp_path: Path) -> None:
    def export(**variables: str) -> str:
        words = ["migrate", "export", str(tmp_path), f"{tmp_path}/out"]
        return CliRunner().invoke(cli, words, env=variables).output

    assert "has no state" in export()
    with state_directory(tmp_path) as state:
        (state / "router").mkdir()
        assert "stop it first" in export()
    assert "an export does not include" in export(CONVEYOR_STATE="..")
    (tmp_path / "link").symlink_to(tmp_path / "missing")
    assert "symbolic link" in export()
    assert not (tmp_path / "out").exists()


def test_a_deployment_needs_its_variables_and_a_decision(tmp_path: Path) -> None:
    release = Release(name="a", namespace="a", manifests=[], variables=["SHOP_VAT"], migrate="m")
    (tmp_path / "release.json").write_text(release.model_dump_json())
    words = ["prepare", str(tmp_path), f"--data={tmp_path}", "--routers=127.0.0.1:1"]
    assert "not set: SHOP_VAT" in CliRunner().invoke(cli, words).output
    result = CliRunner().invoke(cli, words, env={"SHOP_VAT": ""})
    assert result.exit_code == 1
    assert "`m import - < FILE`" in result.output
