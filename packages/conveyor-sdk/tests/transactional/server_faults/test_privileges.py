"""A role without CREATE works with exactly the privileges that the manual lists."""

import os
import re
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness.servers.postgresql import postgresql_program
from harness.staged_files import StagedFiles

from conveyor_sdk import Reject, sink, transform
from conveyor_sdk.databases import TwoPhaseDatabase, postgresql_ddl
from conveyor_sdk.destinations.stored_stages import StageKey, stored_stages
from conveyor_sdk.state import State
from conveyor_sdk.state.checkpoints import changes, saved_state
from conveyor_sdk.testing import run_pipeline, source_of

PAGE = (Path(__file__).parents[5] / "docs" / "postgresql.md").read_text()
DOCUMENTED = {
    (table, privilege, user)
    for tables, privileges, user in re.findall(r"\| (`conveyor_.*) \| `(.*?)` \| (.*) \|", PAGE)
    for table in re.findall(r"\w+", tables)
    for privilege in privileges.split(", ")
}


def create_role(site, *users):
    """Create Conveyor's tables, and a role with the documented privileges for these users."""
    site.admin.execute(postgresql_ddl())
    site.admin.execute(f"CREATE ROLE {site.role} LOGIN; GRANT INSERT ON numbers TO {site.role}")
    site.admin.execute(f"GRANT USAGE ON SCHEMA public TO {site.role}")
    for table, privilege, user in DOCUMENTED:
        if user in ("every service", *users):
            site.admin.execute(f"GRANT {privilege} ON {table} TO {site.role}")


def counter(database, totals):
    @transform(database=database)
    def count(n: int, state: State) -> int:
        counts = state.values()
        counts["all"] = totals[n] = counts.get("all", 0) + 1
        if n < 0:
            raise Reject("negative")
        return n

    return count


@pytest.mark.long
def test_the_manuals_command_and_sink(direct, monkeypatch, tmp_path):
    role = direct.role
    direct.admin.execute(
        f"CREATE ROLE {role} LOGIN; CREATE TABLE orders (id int, total int);"
        f" GRANT INSERT ON orders TO {role}"
    )
    (command,) = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
    path = [Path(sys.executable).parent, postgresql_program("psql").parent, os.environ["PATH"]]
    environment = {"PATH": os.pathsep.join(map(str, path)), "ADMIN_DATABASE": direct.uri}
    command = command.replace("--role app", f"--role {role}")
    subprocess.run(
        ["bash", "-o", "pipefail", "-c", command], env=os.environ | environment, check=True
    )
    granted = direct.admin.execute(
        "SELECT table_name::text, privilege_type::text FROM information_schema.table_privileges"
        " WHERE grantee = %s AND table_name <> 'orders'",
        (role,),
    )
    assert set(granted) == {(table, privilege) for table, privilege, _ in DOCUMENTED}

    (sample,) = re.findall(r'```python title="orders.py"\n(.*?)```', PAGE, re.DOTALL)
    (tmp_path / "orders.py").write_text(sample)
    monkeypatch.setenv("SHOP_DATABASE", direct.address(role))
    orders = runpy.run_path(str(tmp_path / "orders.py"))
    run_pipeline(source_of([{"id": 1, "total": 5}]), orders["save"], duplicate=True)
    orders["shop"].close()
    assert direct.admin.execute("TABLE orders").fetchall() == [(1, 5)]


@pytest.mark.long
def test_a_sink(site, saver):
    create_role(site)
    run = run_pipeline(source_of(range(9)), saver(site.database(site.role)), crashes=0.3, seed=1)
    assert (run.dead_letters, site.numbers) == ([], [*range(9)])


def test_a_two_phase_sink(site, tmp_path, call):
    create_role(site, "`TwoPhaseDestination`")

    @sink(database=TwoPhaseDatabase("files", StagedFiles(tmp_path), site.database(site.role)))
    def export(n: int, db):
        db.write(str(n))

    assert not call(export, [1, 2])
    assert not call(export, [2])
    assert [file.read_text() for file in tmp_path.glob("*.rows")] == ["1\n2\n"]


def test_a_transform_without_state(direct):
    create_role(direct, "transforms")

    @transform(database=direct.database(direct.role))
    def save(n: int, db) -> int:
        db.execute("INSERT INTO numbers VALUES (%s)", (n,))
        return n

    run = run_pipeline(source_of(range(9)), save, crashes=0.3, batch=2, seed=1)
    assert run.written == direct.numbers == [*range(9)]


@pytest.mark.long
def test_shared_state_checkpoint_restore_and_purge(site, call):
    create_role(site, "transforms", "state")
    totals, stage = {}, "default/p/count"
    database = site.database(site.role)
    instances = [counter(database, totals), counter(site.database(site.role), totals)]
    for n in range(6):
        assert not call(instances[n % 2], [n])
    with database.transaction() as transaction:
        transaction.fence_calls(stage)
        assert changes.mark(transaction, stage, "first", []) == ""
        saved = saved_state.read(transaction, stage, None)
    assert not call(instances[0], [6])
    with database.transaction() as transaction:
        assert changes.mark(transaction, stage, "second", ["first"]) == "first"
        assert len(saved_state.read_changes(transaction, stage, "first", None)) == 1
        changes.repeat(transaction, stage, "second")
        changes.forget(transaction, stage, ["first"])
    with database.transaction() as transaction:
        saved_state.put_aside(transaction, stage, saved, first=True)
        saved_state.replace(transaction, stage, len(saved))
    assert not call(instances[1], [7])
    assert (totals[6], totals[7]) == (7, 7)
    assert stored_stages(database, "default/p", [StageKey(0, "count")])
    assert not stored_stages(database, "default/p")


def test_missing_tables_and_privileges_name_the_remedy(site, call):
    site.admin.execute(f"CREATE ROLE {site.role} LOGIN")
    count = counter(site.database(site.role), {})
    for remedy in (
        f"GRANT USAGE ON SCHEMA public TO {site.role}",
        postgresql_ddl(),
        postgresql_ddl(role=site.role),
    ):
        failures = call(count, [1])
        assert failures == {1: "BUSY"}
        assert "conveyor ddl" in failures.reasons
        site.admin.execute(remedy)
    assert not call(count, [1])


def test_optional_tables_that_the_role_cannot_create_hide_no_rejection(direct, call):
    create_role(direct, "transforms", "state")
    direct.admin.execute("DROP TABLE conveyor_state_commits")
    assert call(counter(direct.database(direct.role), {}), [1, -1]) == {-1: "REJECT"}


def test_the_script_completes_a_database_in_use(direct, call):
    totals = {}
    count = counter(direct.database(), totals)
    assert not call(count, [1])
    for _ in range(2):
        direct.admin.execute(postgresql_ddl())
    assert not call(count, [2])
    assert totals == {1: 1, 2: 2}


def test_another_schema_and_names_that_need_quotes(direct, call):
    role = f'{direct.role}-A"; --'
    quoted = '"' + role.replace('"', '""') + '"'
    direct.admin.execute(
        f"CREATE ROLE {quoted}; CREATE SCHEMA {quoted};"
        f" CREATE ROLE {direct.role} LOGIN IN ROLE {quoted};"
        f" ALTER ROLE {direct.role} SET search_path = {quoted}"
    )
    direct.admin.execute(postgresql_ddl(role=role, schema=role))
    assert not call(counter(direct.database(direct.role), {}), [1])
    assert direct.admin.execute(f"SELECT 1 FROM {quoted}.conveyor_state").fetchone()
    direct.admin.execute(f"DROP SCHEMA {quoted} CASCADE")


def test_instances_that_start_together_create_the_tables_once(direct, call):
    totals = {}
    instances = [counter(direct.database(), totals) for _ in range(4)]
    with ThreadPoolExecutor(4) as pool:
        assert not any(pool.map(lambda n: call(instances[n], [n]), range(4)))
    assert sorted(totals.values()) == [1, 2, 3, 4]


@pytest.mark.parametrize("name", ["", "a\nb", "a\0", "ü" * 32])
def test_invalid_names_are_rejected(name):
    with pytest.raises(ValueError, match="not a valid role name"):
        postgresql_ddl(role=name)
