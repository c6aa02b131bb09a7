"""`conveyor inject` adds sidecars to Kubernetes manifests."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result

from conveyor_cli.inject.pods import POD_AT
from conveyor_cli.main import cli
from conveyor_config import SidecarSettings, load_settings
from conveyor_grpc.health_port import READY

DEPLOYMENT = """\
# The shop's orders
apiVersion: v1
kind: Service
metadata: {name:   orders}   # as the user wrote it
--- # and what stands behind it
apiVersion: apps/v1
kind: Deployment
metadata:
    name: orders
spec:
    replicas: 3  # one for each zone
    template:
        metadata:
            labels: {app: "orders"}
        spec:
            containers:
                # the service
                - name: orders
                  image: 'orders:1'
                  command: [sh, -c, "a long line, which nobody has a reason to fold only \
because of its length, however long it may be"]
                  ports: [{containerPort: 50051}]
            volumes:
                - {name: config, configMap: {name: orders, defaultMode: 0644}}
"""


def run(text: str, *arguments: str, image: str | None = "r.io/conveyor-sidecar:1") -> Result:
    told = {"CONVEYOR_SIDECAR_IMAGE": image}
    return CliRunner().invoke(cli, ["inject", "-f", "-", *arguments], input=text, env=told)


def injected(text: str, *arguments: str) -> Any:
    """Return the last document of the output."""
    result = run(text, *arguments)
    assert result.exit_code == 0, result.output
    return list(yaml.safe_load_all(result.stdout))[-1]


def workload(kind: str, **pod: Any) -> dict[str, Any]:
    """Return a workload whose pods have one container."""
    spec = {"containers": [{"name": "orders", "image": "orders:1"}], **pod}
    found: dict[str, Any] = {"spec": spec}
    for key in reversed(POD_AT[kind]):
        found = {key: found}
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": "orders"}, **found}


def pod_of(document: dict[str, Any]) -> dict[str, Any]:
    for key in POD_AT[document["kind"]]:
        document = document[key]
    return document["spec"]  # type: ignore[no-any-return]


def test_a_sidecar_comes_and_goes_and_nothing_else_changes() -> None:
    """Comments, quotes, indentation and other documents are kept, and injection is idempotent."""
    once = run(DEPLOYMENT)
    assert once.stderr == "Deployment orders injected\n"
    kept = [line for line in DEPLOYMENT.splitlines() if 'app: "orders"' not in line]
    assert [line for line in kept if line not in once.stdout.splitlines()] == []
    assert once.stdout.startswith(DEPLOYMENT.partition("apiVersion: apps")[0])
    twice = run(once.stdout)
    assert (twice.stdout, twice.stderr) == (once.stdout, "Deployment orders unchanged\n")
    away = run(once.stdout, "--remove")
    assert (away.stdout, away.stderr) == (DEPLOYMENT, "Deployment orders removed\n")


@pytest.mark.parametrize("kind", POD_AT)
def test_every_kind_that_makes_pods_gets_one(kind: str) -> None:
    """JSON input stays JSON."""
    text = json.dumps(workload(kind), indent=2) + "\n"
    result = run(text)
    (sidecar,) = pod_of(json.loads(result.stdout))["initContainers"]
    assert sidecar["restartPolicy"] == "Always"
    assert run(result.stdout, "--remove").stdout == text


def test_a_service_may_have_the_image_of_the_sidecar() -> None:
    """Such a service has its own command, as in the test that runs in a real cluster."""
    first = Path(__file__).parents[3] / "deploy" / "tests" / "first.yaml"
    result = run(first.read_text(), "--image", "localhost/conveyor-sidecar:test")
    assert (result.exit_code, result.stderr) == (0, "Deployment first injected\n")
    itself = {"name": "s", "image": "ours:1", "command": ["/opt/bin/conveyor-sidecar"]}
    assert "has a sidecar" in run(json.dumps(workload("Pod", containers=[itself]))).stderr


def test_a_list_is_looked_through() -> None:
    """The input is in the form that `kubectl get -o yaml` prints."""
    items = [workload("Job"), {"kind": "Service", "metadata": {"name": "x"}}, workload("Pod")]
    result = run(yaml.safe_dump({"apiVersion": "v1", "kind": "List", "items": items}))
    assert result.stderr == "Job orders injected\nPod orders injected\n"
    job, service, pod = yaml.safe_load(result.stdout)["items"]
    assert (len(pod_of(job)["initContainers"]), service) == (1, items[1])
    assert len(pod_of(pod)["initContainers"]) == 1


def test_the_sidecar_understands_what_it_is_told() -> None:
    """Its variables are valid settings that match its ports and volumes."""
    document = injected(DEPLOYMENT, "--routers", "r.etl:50051", "--port", "9092", "--env", "X=a=b")
    (sidecar,) = pod_of(document)["initContainers"]
    told = {one["name"]: one.get("value", "a-name") for one in sidecar["env"]}
    assert told.pop("X") == "a=b"
    settings = load_settings(SidecarSettings, environ=told)
    assert (settings.cluster_endpoint, settings.namespace) == (("r.etl:50051",), "a-name")
    ports = [one["containerPort"] for one in sidecar["ports"]]
    assert ports == [settings.grpc_port, settings.metrics_port, settings.health_port]
    assert sidecar["readinessProbe"]["grpc"] == {"port": settings.health_port, "service": READY}
    assert str(settings.data_dir) in [one["mountPath"] for one in sidecar["volumeMounts"]]
    mounted = {one["name"] for one in sidecar["volumeMounts"]}
    assert mounted <= {one["name"] for one in pod_of(document)["volumes"]}


def test_without_certificates_nothing_of_them_is_left() -> None:
    """Injecting again without --insecure restores them."""
    secured = injected(json.dumps(workload("Pod")))
    (sidecar,) = pod_of(secured)["initContainers"]
    told = {one["name"]: one.get("value", "a-name") for one in sidecar["env"]}
    security = load_settings(SidecarSettings, environ=told).security
    assert (str(security.service_account_token), str(security.ca)) == (
        "/var/run/secrets/conveyor/token",
        "/var/run/secrets/conveyor/ca.crt",
    )
    open_ = injected(json.dumps(secured), "--insecure")
    assert open_ == injected(json.dumps(workload("Pod")), "--insecure")
    assert "SECURITY" not in json.dumps(open_)
    assert [one["name"] for one in pod_of(open_)["volumes"]] == ["conveyor-data", "conveyor-tmp"]
    assert injected(json.dumps(open_)) == secured


def test_renewing_keeps_what_was_added_by_hand() -> None:
    """The image is updated, but added variables, resources and the container's position are
    kept.
    """
    document = injected(json.dumps(workload("Pod")), "--image", "conveyor-sidecar:1")
    pod = pod_of(document)
    pod["initContainers"][0]["env"].append({"name": "OTEL_TRACES_SAMPLER", "value": "always_on"})
    pod["initContainers"][0]["resources"] = {"limits": {"memory": "1Gi"}}
    pod["initContainers"].append({"name": "last", "image": "x"})
    sidecar, last = pod_of(injected(yaml.safe_dump(document), "--image", "y:2"))["initContainers"]
    assert (sidecar["image"], last["name"]) == ("y:2", "last")
    assert sidecar["env"][-1] == {"name": "OTEL_TRACES_SAMPLER", "value": "always_on"}
    assert sidecar["resources"] == {"limits": {"memory": "1Gi"}}


def test_the_sidecar_has_one_tmp() -> None:
    """It uses its own volume, unless the user has mounted another one there."""
    document = injected(json.dumps(workload("Pod")))
    (sidecar,) = pod_of(document)["initContainers"]
    (tmp,) = (one for one in sidecar["volumeMounts"] if one["mountPath"] == "/tmp")
    assert {"name": tmp["name"], "emptyDir": {}} in pod_of(document)["volumes"]
    tmp["name"] = "scratch"
    (sidecar,) = pod_of(injected(json.dumps(document)))["initContainers"]
    assert [one for one in sidecar["volumeMounts"] if one["mountPath"] == "/tmp"] == [tmp]


def test_an_image_without_a_registry_is_remarked() -> None:
    """Otherwise an unrelated image from Docker Hub would run in the pod."""
    assert "names no registry" in run(DEPLOYMENT, image=None).stderr
    assert "registry" not in run(DEPLOYMENT, "--remove", image=None).stderr


def test_a_pod_has_time_for_its_services_and_then_for_the_sidecar() -> None:
    """The sidecar stops last. An explicit grace period is kept."""
    key = "terminationGracePeriodSeconds"
    assert pod_of(injected(json.dumps(workload("Pod"))))[key] == 55
    once = injected(json.dumps(workload("Pod", **{key: 30})))
    assert pod_of(once)[key] == 30
    assert pod_of(injected(json.dumps(once), "--remove"))[key] == 30


def test_dead_letters_can_outlive_the_pod() -> None:
    """They are stored on a volume of the pod, or on a claim of its StatefulSet."""
    stateful = workload("StatefulSet")
    assert "has no volume 'data'" in run(json.dumps(stateful), "--data-volume", "data").stderr
    stateful["spec"]["volumeClaimTemplates"] = [{"metadata": {"name": "data"}}]
    once = injected(json.dumps(stateful))
    pod = pod_of(injected(yaml.safe_dump(once), "--data-volume", "data"))
    assert pod["initContainers"][0]["volumeMounts"][0]["name"] == "data"
    assert [one["name"] for one in pod["volumes"]] == ["conveyor-tmp", "conveyor-token"]


def test_manifests_may_name_secrets_of_the_pod() -> None:
    """Secrets are mounted where the sidecar reads them, kept on update, and removed with it."""
    plain = workload("Pod")
    once = injected(json.dumps(plain), "--secret", "pg", "--secret", "s3")
    assert injected(json.dumps(once)) == once
    (sidecar,) = pod_of(once)["initContainers"]
    told = {one["name"]: one.get("value", "a-name") for one in sidecar["env"]}
    folder = load_settings(SidecarSettings, environ=told).secrets_dir
    assert [one["mountPath"] for one in sidecar["volumeMounts"]][3:] == [
        f"{folder}/pg",
        f"{folder}/s3",
    ]
    assert pod_of(once)["volumes"][-1]["secret"] == {"secretName": "s3", "optional": True}
    assert json.loads(run(json.dumps(once), "--remove").stdout) == plain
    assert "cannot mount" in run(json.dumps(plain), "--secret", "../pg").stderr


def test_secrets_from_elsewhere_stay_when_the_sidecar_is_renewed() -> None:
    """A directory that the user mounted is kept, with the variable that names it."""
    once = injected(json.dumps(workload("Pod")), "--env", "CONVEYOR_SECRETS_DIR=/vault")
    mount = {"name": "vault", "mountPath": "/vault", "readOnly": True}
    pod_of(once)["initContainers"][0]["volumeMounts"].append(mount)
    pod_of(once)["volumes"].append({"name": "vault", "csi": {"driver": "x"}})
    assert injected(json.dumps(once)) == once
    (sidecar,) = pod_of(injected(json.dumps(once), "--insecure"))["initContainers"]
    assert [one["name"] for one in sidecar["volumeMounts"]] == [
        "conveyor-data",
        "conveyor-tmp",
        "vault",
    ]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("kind: Service\n", "no workload found in -"),
        ("kind: Pod\nspec: {}\n", "Pod ? has no list at spec.containers"),
        ("kind: Job\nspec:\n", "Job ? has no list at spec.template.spec.containers"),
        ("a: 1\n---\nb: [\n", "<stdin>:"),
        ("{{- if .Values.x }}\nkind: Pod\n", "helm template"),
        (
            json.dumps(
                workload("Pod", containers=[{"name": "s", "image": "r.io/x/conveyor-sidecar:1"}])
            ),
            "already has a sidecar container, 's'",
        ),
        (
            json.dumps(
                workload("Pod", containers=[{"name": "s", "ports": [{"containerPort": 9101}]}])
            ),
            "choose another port for the sidecar with --metrics-port",
        ),
    ],
)
def test_what_cannot_be_done_is_said(text: str, said: str) -> None:
    """Nothing is printed that could be applied by mistake."""
    result = run(text)
    assert (result.exit_code, result.stdout) == (1, "")
    assert said in result.stderr


@pytest.mark.parametrize(
    ("pod", "said"),
    [
        ({"hostNetwork": True}, "skipped (hostNetwork"),
        (
            {"containers": [{"name": "s", "ports": [{"containerPort": 8080}]}]},
            "injected (the sidecar scans ports 50051 to 50060, but the containers declare"
            " 8080: see --env DISCOVERY_START_PORT)",
        ),
    ],
)
def test_what_may_surprise_is_said(pod: dict[str, Any], said: str) -> None:
    """The warning appears next to the outcome."""
    assert said in run(json.dumps(workload("Pod", **pod))).stderr


def test_files_become_documents_of_one(tmp_path: Path) -> None:
    """The files of a directory are concatenated too."""
    for name in ("a", "b"):
        (tmp_path / f"{name}.yaml").write_text(yaml.safe_dump(workload("Pod")).rstrip())
    result = CliRunner().invoke(cli, ["inject", "-f", str(tmp_path)])
    assert len(list(yaml.safe_load_all(result.stdout))) == 2
