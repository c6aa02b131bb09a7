"""Every command accepts names as they are printed."""

import click
import grpc
import pytest

from conveyor_cli.main import cli
from conveyor_grpc.wire import sidecar_pb2
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_sdk.wire.info_pb2 import KIND_SINK, ServiceDescription

MANIFEST = """\
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: clicks, namespace: shop}
spec: {source: web, steps: [enrich], sink: store}
"""
PIPELINE_COMMANDS = [
    "audit {}",
    "checkpoint trigger {} --to missing/checkpoint",
    "delete pipeline {} --dry-run",
    "describe pipeline {}",
    "dlq drop {} --yes",
    "dlq edit {} 1@pod-a --revert",
    "dlq ls {}",
    "dlq redrive {} --dry-run",
    "dlq show {} 5e0c11aa",
    "explain {} --partition 0 --offset 1",
    "get assignments {}",
    "get documents {}",
    "get pipelines {}",
    "get positions {}",
    "pause {}",
    "purge {} --dry-run",
    "reset {} --stage enrich --dry-run",
    "resume {}",
    "seek {} --to start --dry-run",
    "status {}",
    "why {}",
]


@pytest.fixture(scope="module")
def clicks(run):
    run("apply", "-f", "-", stdin=MANIFEST)
    yield
    run("delete", "pipeline", "shop/clicks")


@pytest.fixture
def sidecar(endpoint, silent):
    service = sidecar_pb2.LocalService(
        service_id="pod-s/6001/store",
        description=ServiceDescription(name="store", kind=KIND_SINK),
        endpoint="127.0.0.1:6001",
    )
    who = {"sidecar_id": "pod-s", "boot_id": "1"}
    with grpc.insecure_channel(endpoint) as channel:
        routers = SidecarServiceStub(channel)
        routers.RegisterSidecar(
            sidecar_pb2.RegisterSidecarRequest(
                **who, endpoint=silent, namespace="shop", services=[service]
            )
        )
        yield
        routers.DeregisterSidecar(sidecar_pb2.DeregisterSidecarRequest(**who))


def commands(group, path=()):
    for name in group.list_commands(click.Context(group)):
        command = group.get_command(click.Context(group), name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


def test_the_list_has_every_command_with_a_pipeline_argument():
    for path, command in commands(cli):
        if any(
            isinstance(one, click.Argument) and one.name == "pipeline" for one in command.params
        ):
            assert any(line.startswith(f"{path} {{}}") for line in PIPELINE_COMMANDS), path


@pytest.mark.long
@pytest.mark.parametrize("line", PIPELINE_COMMANDS)
def test_a_qualified_name_means_the_same_as_the_option(clicks, run, line, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    not_found = dict.fromkeys(("dlq edit", "dlq show", "explain", "seek"), 3)
    code = {"checkpoint trigger": 4, "dlq ls": 4, **not_found}.get(line.partition(" {}")[0], 0)
    for name in ("clicks -n shop", "shop/clicks", "shop/clicks -n shop"):
        output = run(*line.format(name).split(), code=code).output
        assert "default/" not in output
        assert "shop/shop" not in output
    for other in ("default", "other"):
        conflict = run(*line.format("shop/clicks").split(), "-n", other, code=2).stderr
        assert f"is in namespace 'shop', but --namespace is '{other}'" in conflict


@pytest.mark.parametrize("name", ["/clicks", "shop/", "shop/clicks/more"])
def test_a_malformed_name_is_a_usage_error(run, name):
    assert "use NAME or NAMESPACE/NAME" in run("pause", name, code=2).stderr


def test_ids_keep_their_slashes(sidecar, run, data):
    for name in ("pod-s/6001/store", "shop/pod-s/6001/store", "shop/store"):
        assert data("describe", "service", name)["id"] == "pod-s/6001/store"
        assert len(data("get", "services", name)["items"]) == 1
        run("get", "services", name, "-n", "default", code=2)
    assert data("describe", "sidecar", "shop/pod-s")["id"] == "pod-s"
    assert data("drain", "shop/pod-s", "--cancel")["sidecar"] == "pod-s"
    assert "there is no" not in run("set", "sidecar/shop/pod-s", "--timeout", "0.5", code=4).stderr
    run("drain", "other/pod-s", "--cancel", code=3)


@pytest.mark.parametrize(
    ("place", "code", "words"),
    [
        ("shop/clicks", 4, "sidecar"),
        ("shop/clicks/enrich", 4, "sidecar"),
        ("clicks/enrich -n shop", 4, "sidecar"),
        ("shop/clicks -n shop", 4, "sidecar"),
        ("shop/clicks/enrch", 3, "did you mean 'enrich'"),
        ("shop/clcks", 3, "'clcks' in namespace shop; did you mean"),
        ("shop/clicks -n other", 2, "but --namespace is 'other'"),
        ("shop/clicks/enrich -n other", 2, "but --namespace is 'other'"),
        ("a/b/c/d", 2, "[NAMESPACE/]PIPELINE[/STAGE]"),
    ],
)
def test_tap_finds_the_pipeline_before_it_needs_a_sidecar(clicks, run, place, code, words):
    assert words in run("tap", *place.split(), "--for", "1s", code=code).stderr


def test_push_rejects_a_pipeline_of_another_namespace_than_its_source(run):
    refused = run("push", "shop/web", "--pipeline", "other/clicks", stdin="{}", code=2)
    assert "different namespaces" in refused.stderr
