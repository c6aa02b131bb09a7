"""How a project's files, `.env` and router are found, and how its programs are loaded."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_cli.dev import project_files
from conveyor_cli.dev.env_file import read_env
from conveyor_cli.dev.environment import project_environment
from conveyor_cli.dev.missing_packages import missing_package
from conveyor_cli.dev.project import ProjectError, find
from conveyor_cli.dev.project_router import project_endpoints, project_sidecar
from conveyor_cli.dev.state_directory import Addresses, published, state_directory
from conveyor_cli.processes import ProcessFailedError, program

SERVICE = "from conveyor_sdk import run, sink\n@sink\ndef out(value): ...\n"
PIPELINE = "apiVersion: conveyor/v1\nkind: Pipeline\n"
PACKAGE = {"app/__init__.py": "", "app/steps.py": SERVICE, "pipelines/a.yaml": PIPELINE}
FLAT = {"a.py": SERVICE, "a.yaml": PIPELINE}


def write(root: Path, files: dict[str, str]) -> None:
    """Create the files."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def used(path: Path) -> str:
    """Return the project's programs and manifests."""
    project = find(path)
    files = (*project.programs, *project.manifests)
    return " ".join(str(one.relative_to(project.directory)) for one in files)


@pytest.mark.long
@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (PACKAGE, "app pipelines/a.yaml"),
        ({"src/app/x/steps.py": SERVICE, "src/app/x/a.yml": PIPELINE}, "src/app src/app/x/a.yml"),
        (PACKAGE | {"m.py": "from conveyor_sdk import run\nimport app"}, "m.py pipelines/a.yaml"),
        (
            PACKAGE | {"push.py": "import conveyor_sdk\ndef run(): ...\nrun()"},
            "app pipelines/a.yaml",
        ),
        (PACKAGE | {"b.yaml": PIPELINE}, "app b.yaml pipelines/a.yaml"),
        (PACKAGE | FLAT, "a.py a.yaml"),
        (FLAT | {"q.py": "from conveyor_sdk.tables import sql\nq = sql()"}, "a.py q.py a.yaml"),
        (FLAT | {"q.py": "import conveyor_sdk\nq = duckdb.sql()"}, "a.py a.yaml"),
        ({"a.yaml": PIPELINE, "old/a.yaml": PIPELINE}, "a.yaml"),
        ({"one/a.yaml": PIPELINE, "two/a.py": SERVICE, "two/a.yaml": PIPELINE}, ""),
        (
            PACKAGE | FLAT | {"pyproject.toml": 'tool.conveyor.manifests = ["pipelines"]'},
            "a.py pipelines/a.yaml",
        ),
    ],
)
def test_layouts(tmp_path: Path, files: dict[str, str], expected: str) -> None:
    """A flat project uses no subdirectory, and the parent of projects is not a project."""
    write(tmp_path, files)
    assert used(tmp_path) == expected


def test_a_project_is_found_below_an_unrelated_pyproject(tmp_path: Path) -> None:
    write(tmp_path, {"pyproject.toml": ""})
    write(tmp_path / "teams/shop", PACKAGE)
    assert used(tmp_path / "teams/shop/pipelines") == "app pipelines/a.yaml"


def test_other_directories_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The result is the same from a subdirectory."""
    monkeypatch.setattr(project_files, "ENTRIES_MAX", 20)
    marks = ["env/pyvenv.cfg", "out/.conveyor-generated", "sub/pyproject.toml", "tests/x", ".git/x"]
    for mark in (*marks, "build/x", *(f"data/{n}.csv" for n in range(10))):
        write(tmp_path, {mark: "", f"{Path(mark).parent}/a.yaml": PIPELINE})
    write(tmp_path, PACKAGE)
    (tmp_path / "app/loop").symlink_to(tmp_path)
    assert used(tmp_path) == used(tmp_path / "pipelines") == "app pipelines/a.yaml"
    assert used(tmp_path / "app/steps.py") == "app/steps.py pipelines/a.yaml"


@pytest.mark.parametrize("line", ["service = []", 'services = "app"', 'services = ["ap"]', "= 1"])
def test_invalid_settings_are_rejected(tmp_path: Path, line: str) -> None:
    """The error names the file."""
    write(tmp_path, {"pyproject.toml": f"[tool.conveyor]\n{line}"})
    with pytest.raises(ProjectError, match=r"pyproject\.toml"):
        find(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("path", "names"), [("src/app", ["out", "b"]), ("src/app/a.py", ["out"])])
def test_a_package_or_its_module_is_loaded(tmp_path: Path, path: str, names: list[str]) -> None:
    """Relative imports and `.env` work, and one module's `run()` does not hide the others."""
    files = {
        ".env": "GREETING=hello",
        "src/app/a.py": f"from . import helper\n{SERVICE}run()",
        "src/app/b.py": SERVICE.replace("out", "b"),
        "src/app/helper.py": "import os\nprint(os.environ['GREETING'])",
    }
    write(tmp_path, files)
    command = [program("conveyor"), "serve", path, f"--project={tmp_path}", "--list"]
    assert [one["name"] for one in json.loads(subprocess.check_output(command))] == names


def test_a_missing_package_gets_its_install_line(tmp_path: Path) -> None:
    """The project's own module never does, because a stranger may have published that name."""

    def advice(module: str) -> str:
        return missing_package(ModuleNotFoundError(name=module), tmp_path)

    write(tmp_path, PACKAGE)
    assert "pip install scikit-learn`" in advice("sklearn")
    assert advice("steps") == advice("app.typo") == ""
    write(tmp_path, {"pyproject.toml": 'project.dependencies = ["click", "absent-one>=2"]'})
    assert "pip install 'absent-one>=2'`" in advice("absent")
    extra = ValueError("it needs deltalake; install the extra conveyor-sdk[delta]")
    assert "deltalake>=" in missing_package(extra, tmp_path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_env_syntax(tmp_path: Path, encoding: str) -> None:
    """Files from Windows editors are read, and single quotes protect a password."""
    text = "A=é # comment\r\nexport B = \"${A}\r\n${C}\"\r\nD='${x}#$'\r\n"
    (tmp_path / ".env").write_bytes(text.encode(encoding))
    assert read_env(tmp_path, {"C": "c"}) == {"A": "é", "B": "é\nc", "D": "${x}#$"}


@pytest.mark.parametrize("line", ["B: hunter2", 'B="hunter2', "B=${hunter2}", "B=hunter2é"])
def test_a_bad_env_line_is_named_but_not_shown(tmp_path: Path, line: str) -> None:
    """python-dotenv alone would skip it, or substitute an empty string."""
    (tmp_path / ".env").write_text(f"A=1\n\n{line}\n", "latin-1")
    with pytest.raises(ProjectError, match=r"\.env:3: ") as caught:
        read_env(tmp_path, {})
    assert "hunter2" not in caught.value.message


@given(data=st.binary() | st.text("A=\n\r\0'\"${}:-# \\é").map(str.encode))
def test_any_env_file_is_usable_or_rejected(
    tmp_path_factory: pytest.TempPathFactory, data: bytes
) -> None:
    """What is accepted can be passed to a process."""
    directory = tmp_path_factory.getbasetemp() / "any-env"
    directory.mkdir(exist_ok=True)
    (directory / ".env").write_bytes(data)
    try:
        found = read_env(directory, {})
    except ProjectError:
        return
    assert all(name and "=" not in name and "\0" not in name + found[name] for name in found)


@pytest.mark.parametrize("is_production", [False, True])
def test_the_environment_wins_and_never_joins_a_cluster(
    monkeypatch: pytest.MonkeyPatch, is_production: bool
) -> None:
    """Other settings apply only in production."""
    monkeypatch.setenv("A", "shell")
    names = ["A", "CONVEYOR_STATE", "CONVEYOR_JOIN", "CONVEYOR_LOG__LEVEL"]
    with project_environment(dict.fromkeys(names, "file"), keeps_settings=is_production):
        found = [os.environ.get(name) for name in names]
    assert found == ["shell", "file", None, "file" if is_production else None]


def test_commands_find_only_their_running_project(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Neither a stopped project's addresses nor an outer project's are used."""
    write(tmp_path, PACKAGE)
    write(tmp_path / "inner", FLAT)
    monkeypatch.delenv("CONVEYOR_ENDPOINT", raising=False)
    with published(tmp_path, tmp_path / ".conveyor", Addresses("router:1", "sidecar:2")):
        monkeypatch.chdir(tmp_path / "inner")
        assert project_endpoints() == ("localhost:50051", tmp_path / "inner")
        monkeypatch.chdir(tmp_path / "app")
        assert (project_endpoints(), project_sidecar()) == (("router:1", None), "sidecar:2")
        monkeypatch.setenv("CONVEYOR_ENDPOINT", "other:3")
        assert project_endpoints() == ("other:3", None)
        assert "not this project's router" in capsys.readouterr().err
    monkeypatch.delenv("CONVEYOR_ENDPOINT")
    assert project_endpoints() == ("localhost:50051", tmp_path)


def test_a_state_directory_with_other_logs_is_rejected(tmp_path: Path) -> None:
    """A session would delete them."""
    write(tmp_path, {"var/logs/app.log": ""})
    entering = state_directory(tmp_path, tmp_path / "var")
    with pytest.raises(ProcessFailedError, match="other files"), entering:
        pass
