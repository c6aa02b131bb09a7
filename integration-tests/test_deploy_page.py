"""Follow docs/deploy.md: from `conveyor dev` to generated deployments."""

from __future__ import annotations

import json
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
from harness import dev_session, namespaces, real_kubernetes
from harness.generated import units
from harness.generated.containers import Container, Data, of_pod, of_service
from harness.loopback_kubelet import is_serving_from
from harness.servers.minio import CREDENTIALS, REGION, MinioServer
from harness.servers.programs import conda_program, debian_command
from harness.typed_pages import Shell, alike, free_base, section, steps

from conveyor_cli.processes import LocalCluster, program

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

PAGE = "docs/deploy.md"
TOTALS = ["10 EUR", "30 EUR", "35 EUR"]
FILES = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: files}
spec:
  delivery: exactly-once
  stages:
    - id: read
      source: connector/files
      config: {path: "inbox/*.csv", watch: true, settle: 100ms, types: {id: integer}}
    - id: write
      sink: connector/sqlite
      config: {path: files.sqlite, table: "${file:db/table}"}
"""


@pytest.fixture
def root(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The working directory, with the page's project. Its path is short enough for sockets."""
    if reason := namespaces.why_not():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory() as directory, monkeypatch.context() as patch:
        patch.chdir(directory)
        Path("shop").mkdir()
        text = section(PAGE, "An example project")
        for name, content in re.findall(r'title="(.*?)"\n(.*?)```', text, re.DOTALL):
            Path(name).write_text(content)
        yield Path(directory)
        for log in sorted([*Path().glob("*.log"), *Path().glob("*/*.log")]):
            print(f"--- {log}\n{log.read_text()[-1000:]}")


@pytest.fixture
def machine(root: Path) -> Iterator[dict[str, str]]:
    """The variables of a shell whose `sudo` and `systemctl` work below `root`."""
    yield units.stand_ins(root)
    for record in root.glob("active/*"):
        units.stop(record, signal.SIGKILL)


def conveyor(*words: str) -> None:
    subprocess.run([program("conveyor"), *words], check=True)


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.3)


def totals(project: Path, name: str = "sales") -> list[str]:
    """Return a sink's rows. Its table has no key, so a rewritten row would appear twice."""
    uri = f"file:{project}/{name}.sqlite?mode=ro"
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(uri, uri=True)) as db:
        return [total for (total,) in db.execute("SELECT total FROM sales ORDER BY rowid")]
    return []


def append(file: Path, line: str) -> None:
    with file.open("a") as opened:
        print(line, file=opened)


def replace(file: Path, old: str, new: str) -> None:
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def expect(project: Path, wanted: list[str], name: str = "sales") -> None:
    until(lambda: len(totals(project, name)) >= len(wanted))
    assert totals(project, name) == wanted


def verify_units(root: Path) -> None:
    files = sorted(root.glob("etc/systemd/system/*"))
    command = [*debian_command("systemd", "systemd-analyze"), "verify", *files]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def readme_commands(*prefixes: str) -> list[str]:
    lines = Path("deploy/README.md").read_text().replace("~/", "../").splitlines()
    return [line.partition("  #")[0] for line in lines if line.startswith(prefixes)]


def succeed(shell: Shell, command: str) -> list[str]:
    *output, code = shell.run(f"{command}; echo $?")
    assert code == "0", "\n".join([command, *output])
    return output


def test_from_dev_to_three_routers_an_upgrade_and_a_restore(
    root: Path, machine: dict[str, str]
) -> None:
    shop, work = root / "shop", root / "var/lib/conveyor-shop/project"
    with dev_session.running(shop, signal.SIGINT):
        expect(shop, TOTALS[:2])
    with (
        namespaces.network(1) as (host,),
        closing(Shell(root, machine, host.command("bash"))) as shell,
    ):

        def follow(heading: str) -> None:
            for command, shown in steps(section(PAGE, heading)):
                assert alike(shown, output := succeed(shell, command)), (command, output)

        follow("Generate and install")
        verify_units(root)
        assert "shop has no state" in "".join(shell.run("systemctl start conveyor-shop.target"))
        assert not list(work.iterdir())

        follow("Move the state and start")
        assert "was exported" in "".join(shell.run("conveyor dev shop"))
        until(lambda: list(root.glob("var/lib/*-routers/checkpoints/default/shop/*.checkpoint")))
        append(work / "orders.csv", "3,5")
        expect(work, TOTALS)
        assert "".join(succeed(shell, "conveyor status")).count("follower") == 2

        replace(shop / "services.py", "['CURRENCY']", "['CURRENCY'].lower()")
        replace(shop / "pipeline.yaml", "every: 1h", "every: 2h")
        follow("Upgrade the code")
        append(work / "orders.csv", "4,1")
        expect(work, [*TOTALS, "36 eur"])

        with closing(sqlite3.connect(work / "sales.sqlite")) as db, db:
            db.execute("DELETE FROM sales WHERE id > '2'")
        follow("Restore a checkpoint")
        expect(work, [*TOTALS[:2], "35 eur", "36 eur"])

        succeed(shell, "conveyor pause shop && sudo sh deploy/install.sh")
        assert "enabled: false" in "".join(succeed(shell, "conveyor get pipeline shop -o yaml"))

        for record in root.glob("active/*"):
            units.stop(record, signal.SIGKILL)
        for data in root.glob("var/lib/*-routers/[123]"):
            shutil.rmtree(data)
        assert "have no pipelines" in "".join(shell.run("systemctl start conveyor-shop.target"))


def test_a_deployment_from_scratch_changes_its_stages_only_when_drained(
    root: Path, machine: dict[str, str]
) -> None:
    shop, work = root / "shop", root / "var/lib/conveyor-shop/project"
    port, start = free_base(34) + 1, "systemctl start conveyor-shop.target"
    conveyor("generate", "systemd", "shop", "--out=old", f"--base-port={port}")
    append(shop / "services.py", "@transform\ndef marked(row: dict):")
    append(shop / "services.py", "    return {**row, 'total': row['total'] + '!'}")
    replace(shop / "pipeline.yaml", "[totals]", "[totals, marked]")
    conveyor("generate", "systemd", "shop", "--out=new", f"--base-port={port}")
    with closing(Shell(root, machine)) as shell:
        succeed(shell, "sudo sh old/install.sh && sudo cp shop/.env /etc/conveyor-shop/project.env")
        shutil.copy(shop / "orders.csv", work)
        succeed(shell, f"sudo /opt/conveyor-shop/migrate skip && {start}")
        expect(work, TOTALS[:2])
        assert "was not drained" in "".join(shell.run("sudo sh new/install.sh"))
        append(work / "orders.csv", "3,5")
        succeed(shell, f"sudo sh old/install.sh && {start}")
        expect(work, TOTALS)
        succeed(shell, f"conveyor pause shop -e 127.0.0.1:{port + 1}")
        append(work / "orders.csv", "4,1")
        succeed(shell, "sudo sh new/install.sh")
        expect(work, [*TOTALS, "36 EUR!"])


def test_secured_units_take_over_from_a_killed_session_and_its_bucket(
    root: Path, machine: dict[str, str], minio: MinioServer
) -> None:
    shop, work = root / "shop", root / "var/lib/conveyor-shop/project"
    minio.make_bucket("deployed")
    bucket = f"s3://deployed/shop?endpoint={minio.endpoint}&region={REGION}"
    replace(shop / "pipeline.yaml", "every: 1h", f'every: 2s, to: "{bucket}"')
    for name, value in CREDENTIALS.items():
        append(shop / ".env", f"{name}={value}")

    def checkpoints() -> int:
        with closing(minio.client()) as client:
            stored = client.list_objects_v2(Bucket="deployed").get("Contents", ())
        return sum(one["Key"].endswith(".checkpoint") for one in stored)

    with dev_session.running(shop, signal.SIGKILL):
        expect(shop, TOTALS[:2])
        until(checkpoints)
    before = checkpoints()
    conveyor("migrate", "export", "shop", "shop.state")
    places = ["--routers=127.0.0.1,127.0.0.2,127.0.0.3", f"--base-port={free_base(34) + 1}"]
    conveyor("generate", "systemd", "shop", "--out=deploy", *places)
    with closing(Shell(root / "deploy", machine)) as shell:
        succeed(shell, "conveyor authority ca")
        for line in readme_commands("sudo"):
            command = line.replace("sudoedit", "sudo cp ../shop/.env")
            for node in "123" if "router-1" in command else "1":
                succeed(shell, command.replace("router-1", f"router-{node}"))
        verify_units(root)
        append(work / "orders.csv", "3,5")
        expect(work, TOTALS)
        until(lambda: checkpoints() > before)


def export_with_connectors(shop: Path) -> None:
    """Add pipelines of tables with journals, a secret file and dead letters, and run them all."""
    (shop / "files.yaml").write_text(FILES)
    bounded = FILES.replace("name: files", "name: once").replace("files.sqlite", "once.sqlite")
    (shop / "once.yaml").write_text(bounded.replace('*.csv", watch: true', '1.csv"'))
    (shop / "inbox").mkdir()
    (shop / "inbox/1.csv").write_text("id,total\n1,a\nbad,b\n3,c\n")
    (shop / "secrets/db").mkdir(parents=True)
    (shop / "secrets/db/table").write_text("sales")
    append(shop / ".env", f"CONVEYOR_SECRETS_DIR={shop}/secrets")
    with dev_session.running(shop, signal.SIGINT):
        expect(shop, TOTALS[:2])
        expect(shop, ["a", "c"], "files")
        expect(shop, ["a", "c"], "once")
    conveyor("migrate", "export", "shop", "shop.state")


def check_resumption(cluster: LocalCluster, router: Container, work: Path) -> None:
    append(work / "orders.csv", "3,5")
    (work / "inbox/2.csv").write_text("id,total\n4,d\n")
    expect(work, [*TOTALS[:2], "35 U$D"])
    expect(work, ["a", "c", "d"], "files")
    assert not (work / "secrets").exists()
    assert router.start(cluster, "conveyor", "get", "pipelines", "--timeout=2").join(60) > 0
    router.run(cluster, "conveyor", "login", "--data-dir", "/data/router")
    assert "1.csv" in router.run(cluster, "conveyor", "dlq", "ls", "files", "-o", "json")
    until(lambda: "Completed" in router.run(cluster, "conveyor", "get", "pipeline", "once"))
    expect(work, ["a", "c"], "once")


@pytest.mark.servers
def test_compose(root: Path) -> None:
    compose = conda_program("docker-compose", "5.5.1", "docker-compose")
    export_with_connectors(root / "shop")
    conveyor("generate", "compose", "shop", "--out=deploy")
    Path("deploy/project.env").write_text("CURRENCY=U$D\n")
    shutil.copytree("shop/secrets", "deploy/secrets")
    command = [compose, "--project-directory=deploy", "config", "--format=json"]
    services = json.loads(subprocess.check_output(command, stderr=subprocess.STDOUT))["services"]
    with namespaces.network(4) as hosts, LocalCluster(root) as cluster:
        routers = {f"router-{node}": hosts[node] for node in (1, 2, 3)}
        for host in hosts:
            host.knows({name: one.address for name, one in routers.items()})
        containers = {
            name: of_service(name, service, routers.get(name, hosts[0]), root / "v")
            for name, service in services.items()
            if name != "network"
        }
        for _ in range(2):
            containers["authority"].run(cluster)
        for name in routers:
            containers[name].start(cluster)
        prepare = containers["prepare"]
        assert "migrate import" in prepare.run(cluster, code=1)
        prepare.run(cluster, "conveyor", "migrate", "import", f"{root}/shop.state")
        prepare.run(cluster)
        names = ("app-services", "connectors", "sidecar")
        started = [containers[name].start(cluster) for name in names]
        containers["apply"].run(cluster)
        check_resumption(cluster, containers["router-1"], root / "v/project")
        for name in ("router-1", "sidecar"):
            containers[name].run(cluster, *services[name]["healthcheck"]["test"][1:])
        until(lambda: list(root.glob("v/shared/checkpoints/default/shop/*.checkpoint")))

        # After a reboot, the engine restarts the containers without `prepare`.
        for process in started:
            process.kill()
            process.start()
        append(root / "v/project/orders.csv", "4,1")
        expect(root / "v/project", [*TOTALS[:2], "35 U$D", "36 U$D"])


def admitted_pods(root: Path, api: real_kubernetes.Kubernetes) -> list[Data]:
    """Run the README's commands, in a namespace that admits only restricted pods."""
    Path("deploy/project.env.example").write_text("CURRENCY=U$D\n")
    variables = {"KUBECONFIG": str(api.admin), "HOME": str(root)}
    with closing(Shell(root / "deploy", variables)) as shell:
        creations = ("install", "conveyor authority", "kubectl create", "kubectl -n shop create")
        for command in (
            *readme_commands(*creations),
            "kubectl -n shop create secret generic shop-files --from-literal=db.table=sales",
            "kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted",
            *readme_commands("kubectl apply"),
        ):
            assert "warning" not in "".join(succeed(shell, command)).lower()
    until(lambda: len(api.get("pods", "-nshop")["items"]) == 4)
    return list(api.get("pods", "-nshop")["items"])


@pytest.mark.servers
def test_kubernetes(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", real_kubernetes.fetched_path())
    replace(root / "shop/pipeline.yaml", "  checkpoints: {every: 1h}\n", "")
    export_with_connectors(root / "shop")
    conveyor("generate", "kubernetes", "shop", "--out=deploy", "--registry=localhost:5000/team")
    (root / "api").mkdir()
    with namespaces.network(4) as hosts, LocalCluster(root) as cluster:
        with real_kubernetes.kubernetes(root / "api") as api:
            pods = admitted_pods(root, api)
            (prepare, *project), *routers = (
                of_pod(api, pod, host, root / "v", root / "deploy/release")
                for pod, host in zip(pods, hosts, strict=True)
            )
        pushed = re.findall(r"docker push (.+)", Path("deploy/build.sh").read_text())
        assert {pod["spec"]["containers"][0]["image"] for pod in pods} == set(pushed)
        names = {f"shop-router-{n}.shop-router-peers.shop": hosts[n].address for n in (1, 2, 3)}
        for host in hosts:
            host.knows(names | {"shop-router.shop": hosts[2].address})
        for (router,) in routers:
            router.start(cluster)
        waiting = prepare.start(cluster)
        until(lambda: "shop has no state" in waiting.tail())
        prepare.run(cluster, "conveyor", "migrate", "import", f"{root}/shop.state")
        assert waiting.join(120) == 0
        for container in project:
            container.start(cluster)
        check_resumption(cluster, routers[0][0], root / "v/shop-0/data/project")
        probe = pods[0]["spec"]["containers"][-1]["readinessProbe"]
        project[-1].run(cluster, *probe["exec"]["command"])
        probe = pods[0]["spec"]["initContainers"][1]["readinessProbe"]
        until(lambda: is_serving_from(hosts[1], hosts[0].address, probe))


def test_the_packages_install_without_asking_an_index_for_conveyor(root: Path) -> None:
    conveyor("generate", "compose", "shop", "--out=deploy")
    subprocess.run([sys.executable, "-m", "venv", "env"], check=True)
    command = ["sh", "deploy/packages/install.sh", f"{root}/env", "conveyor", "router", "project"]
    assert "Collecting conveyor" not in subprocess.check_output(command, text=True)
    serve = ["env/bin/conveyor", "serve", "services.py", "--project=deploy/release/code", "--list"]
    assert len(json.loads(subprocess.check_output(serve))) == 3
    for name in ("conveyor-router", "conveyor-sidecar", "conveyor-connectors"):
        subprocess.run([f"env/bin/{name}", "--version"], check=True)
