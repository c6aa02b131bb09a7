"""Install each peer once into its own virtual environment, because their dependencies conflict."""

from __future__ import annotations

import importlib
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

from whole_jobs.inputs import CACHE, ROOT

REQUIREMENTS = {
    "flink": ("apache-flink",),
    "bytewax": ("bytewax", "pyarrow"),
    "dlt": ("dlt[postgres,parquet]", "adbc-driver-postgresql"),
    "quix": ("quixstreams[postgresql]",),
}
JARS = CACHE / "jars"


class UnavailableError(Exception):
    """A variant cannot run on this machine. The message says why."""


def python(peer: str) -> Path:
    """Return the interpreter of a peer's environment."""
    return CACHE / "environments" / peer / "bin" / "python"


def install(peer: str) -> None:
    """Create a peer's environment, unless it is cached."""
    if peer == "flink" and not shutil.which("java"):
        raise UnavailableError("Flink needs Java 17, and `java` is not on PATH")
    directory = python(peer).parents[1]
    marker, wanted = directory / ".installed", " ".join(REQUIREMENTS[peer])
    if marker.exists() and marker.read_text() == wanted:
        return
    print(f"installing {wanted}", file=sys.stderr)
    _run(sys.executable, "-m", "venv", directory)
    _run(python(peer), "-m", "pip", "install", *REQUIREMENTS[peer])
    marker.write_text(wanted)


def fetch_parquet_jars() -> None:
    """Fetch what Flink needs to write Parquet, unless it is cached."""
    flink = version("flink")
    marker = JARS / f".installed-{flink}"
    if marker.exists():
        return
    if not shutil.which("mvn"):
        raise UnavailableError("Flink's Parquet format is fetched with Maven; `mvn` is not on PATH")
    print("fetching Flink's Parquet format", file=sys.stderr)
    shutil.rmtree(JARS, ignore_errors=True)
    project = Path(__file__).with_name("peers") / "pom.xml"
    options = ("--batch-mode", "--quiet", f"-Dflink.version={flink}", f"-DoutputDirectory={JARS}")
    _run("mvn", "--file", project, *options, "dependency:copy-dependencies")
    marker.touch()


def version(peer: str) -> str:
    """Return the installed version of a peer."""
    package = REQUIREMENTS[peer][0].partition("[")[0]
    return _run(
        python(peer), "-c", f"import importlib.metadata as m; print(m.version({package!r}))"
    )


def server_module(name: str, probe: str = "") -> ModuleType:
    """Import a module of the test servers. Its function `probe` finds or fetches the server."""
    if (tests := str(ROOT / "integration-tests")) not in sys.path:
        sys.path.append(tests)
    module = importlib.import_module(f"harness.servers.{name}")
    try:
        if probe:
            getattr(module, probe)()
    except importlib.import_module("harness.servers.programs").ServerUnavailableError as error:
        raise UnavailableError(str(error)) from error
    return module


def _run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        output = (done.stdout + done.stderr).strip()[-1000:]
        raise UnavailableError(f"`{' '.join(map(str, command))}` failed:\n{output}")
    return done.stdout.strip()
