"""Backups of a secured cluster: with and without the authority, and with a wrong passphrase."""

from __future__ import annotations

import asyncio
import json
import stat
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from click.testing import CliRunner, Result
from harness.issuing_router import IssuingRouter, issuing_router

from conveyor_cli.backup.authority import VARIABLE, running_restore_warning
from conveyor_cli.main import cli
from conveyor_config import RouterSettings
from conveyor_operations.identity import login
from conveyor_raft.backup.format import read_header
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_router.identity.own_identity import is_secured

pytestmark = [pytest.mark.asyncio, pytest.mark.processes]
IDENTITY = "--identity router/data/identity"
NEW = "--data-dir new --node-id 1"
PASSPHRASE = "correct horse battery"
MISSING = "does not include the certificate authority"
RELEASED = Path(__file__).parents[3] / "released"


async def conveyor(command: str, exit_code: int = 0, stdin: str = "") -> Result:
    result = await asyncio.to_thread(CliRunner().invoke, cli, command.split(), input=stdin)
    assert result.exit_code == exit_code, result.output
    return result


@pytest.fixture(autouse=True)
def _passphrases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("right").write_text(f"\ufeff{PASSPHRASE}\r\n")
    Path("wrong").write_text("incorrect horse battery")
    Path("empty").touch()


@pytest_asyncio.fixture
async def router(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[IssuingRouter]:
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path / "login"))
    async with issuing_router(tmp_path / "router") as running:
        await conveyor("login --data-dir router/data")
        login.cache_clear()
        yield running
    login.cache_clear()


def files(directory: str = ".") -> set[str]:
    return {one.name for one in Path(directory).iterdir()}


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_only_the_right_passphrase_restores_the_authority(
    router: IssuingRouter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = files()
    await conveyor(f"backup b {IDENTITY} --passphrase-file empty", 1)
    await conveyor(f"backup b {IDENTITY} --passphrase-file absent", 1)
    await conveyor("backup b --passphrase-file right", 2)
    assert files() == before
    taken = await conveyor(f"backup b {IDENTITY} --ask-passphrase", stdin=f"{PASSPHRASE}\n" * 2)
    assert "with the encrypted certificate authority" in taken.stdout
    assert PASSPHRASE not in taken.output

    for command in (
        f"restore b {NEW}",
        f"restore b {IDENTITY} --yes",
        "authority new --from-backup b",
    ):
        rejected = await conveyor(f"{command} --passphrase-file wrong", 1)
        assert "does not decrypt the certificate authority; nothing was changed" in rejected.stderr
    assert "--passphrase-file" in (await conveyor(f"restore b {NEW}", 1)).stderr
    await conveyor("restore b --data-dir new --node-id 2 --passphrase-file right", 1)
    await conveyor(f"restore b {NEW} --passphrase-file right --check")
    assert files() == before | {"b"}
    running = await conveyor(f"restore b {IDENTITY} --yes")
    assert "generation 2 began" in running.stdout
    assert not running.stderr

    monkeypatch.setenv(VARIABLE, PASSPHRASE)
    restored = json.loads((await conveyor(f"restore b {NEW} -o json")).stdout)
    assert (restored["authority"], restored["members"]) == (True, {"1": router.raft_address})
    assert "is not empty" in (await conveyor(f"restore b {NEW}", 1)).stderr
    await conveyor("authority ca --from-backup b")
    for key in (tmp_path / "new/identity/authority-key.pem", tmp_path / "ca/ca-key.pem"):
        assert key.read_bytes() == (tmp_path / "router/ca.key").read_bytes()
        assert stat.S_IMODE(key.stat().st_mode) == 0o600

    assert is_secured(
        RouterSettings(
            node_id=1, data_dir="new", listen_addr="127.0.0.1:1", raft_addr="127.0.0.1:2"
        )
    )

    await conveyor("authority other")
    (tmp_path / "other/ca.pem").rename(tmp_path / "other/authorities.pem")
    assert "--data-dir" in running_restore_warning(read_header(Path("b")), Path("other"))


@pytest.mark.long
@pytest.mark.parametrize(
    ("variable", "value"), [(VARIABLE, "the next passphrase"), (f"{VARIABLE}_FILE", "wrong")]
)
async def test_the_state_is_restored_without_the_passphrase_of_the_backup(
    router: IssuingRouter, monkeypatch: pytest.MonkeyPatch, variable: str, value: str
) -> None:
    await conveyor(f"backup b {IDENTITY} --passphrase-file right")
    monkeypatch.setenv(variable, value)
    assert "generation 2 began" in (await conveyor(f"restore b {IDENTITY} --yes")).stdout

    await conveyor(f"restore b {IDENTITY} --yes --without-authority", 2)
    restored = await conveyor(f"restore b {NEW} --without-authority")
    assert "security.ca_key" in restored.stderr
    assert "raft.db" in files("new")
    assert "identity" not in files("new")


async def test_the_cluster_word_tells_restores_of_one_backup_apart(tmp_path: Path) -> None:
    (tmp_path / "b").write_bytes((RELEASED / "973841ae/stored/secured/cluster.backup").read_bytes())

    async def cluster_id(node_id: int, word: str) -> bytes:
        directory = tmp_path / f"{word}{node_id}"
        await conveyor(
            f"restore b --data-dir {directory.name} --node-id {node_id} --cluster-word {word}"
            " --member 1=127.0.0.1:1 --member 2=127.0.0.1:2"
        )
        storage = SQLiteLogStorage(directory)
        stored = await storage.open(node_id)
        await storage.close()
        return stored.cluster_id

    first = await cluster_id(1, "real")
    assert first == await cluster_id(2, "real")
    assert first != await cluster_id(1, "drill")
    await conveyor("restore b --cluster-word drill", 2)


@pytest.mark.long
async def test_a_backup_without_the_authority_says_so(router: IssuingRouter) -> None:
    assert MISSING in (await conveyor(f"backup kept/ {IDENTITY}")).stderr
    await conveyor(f"backup kept/ {IDENTITY} --passphrase-file right")
    listed = json.loads((await conveyor("backup --list kept/ -o json")).stdout)["items"]
    assert [(one["number"], one["authority"]) for one in listed] == [(2, True), (1, False)]
    assert MISSING in (await conveyor(f"restore kept/ --number 1 {IDENTITY} --check")).stderr
    assert MISSING in (await conveyor("authority ca --from-backup kept/ --number 1", 3)).stderr


@pytest.mark.parametrize("name", ["e78c3d9/stored", "973841ae/stored/secured"])
async def test_a_backup_of_an_earlier_release_is_restored_with_a_warning(
    name: str, tmp_path: Path
) -> None:
    (tmp_path / "old").write_bytes((RELEASED / name / "cluster.backup").read_bytes())
    assert MISSING in (await conveyor(f"restore old {NEW} --passphrase-file right")).stderr
    assert "raft.db" in files("new")
