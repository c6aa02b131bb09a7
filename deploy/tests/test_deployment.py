"""The chart renders, and all deployed manifests are valid for Kubernetes."""

from __future__ import annotations

import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any

import helm_python
import kubernetes_validate
import pytest
import yaml
from click.testing import CliRunner
from cryptography import x509

from conveyor_cli.inject.pods import POD_AT
from conveyor_cli.main import cli
from conveyor_config import RouterSettings, load_settings
from conveyor_grpc.health_port import READY
from conveyor_grpc.identity.authority import Authority, new_key
from conveyor_grpc.identity.join_tokens import JoinToken
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.transport.certificates import PeerCertificate

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy" / "chart"
VERSIONS = ("1.29", "1.37")
"""The oldest version that the chart supports, and the newest whose schemas are available."""
FIRST = Path(__file__).with_name("first.yaml")
UNKNOWN = {"ServiceMonitor", "PodMonitor", "PrometheusRule", "ScaledObject", "Pipeline"}
"""Third-party kinds, which have no schema in Kubernetes."""

Data = dict[str, Any]
IMAGE: Data = {"image": {"registry": "localhost"}}
VALUES: dict[str, Data] = {
    "defaults": {},
    "insecure": {"insecure": True},
    "secured by others": {"ca": {"secret": "from-cert-manager"}},
    "one router": {"routers": {"replicas": 1}, "controller": {"enabled": False}},
    "everything": {
        "image": {"registry": "registry.example/team/", "tag": "1.2"},
        "routers": {
            "replicas": 5,
            "env": {"CONVEYOR_BACKUP__URL": "s3://backups/prod", "CONVEYOR_BACKUP__KEEP": 9},
            "envFrom": [{"secretRef": {"name": "s3-credentials"}}],
            "listenHost": "[::]",
            "storage": {"className": "local"},
            "pod": {"nodeSelector": {"disk": "ssd"}, "priorityClassName": "high"},
            "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn"}},
        },
        "controller": {
            "definition": False,
            "namespaces": ["a", "b"],
            "pod": {"nodeSelector": {"x": "y"}},
        },
        "sidecars": {"namespaces": ["a", "123"]},
        "networkPolicy": {"sidecars": True, "clients": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
        "monitoring": {"enabled": True, "labels": {"release": "prometheus"}, "dashboard": True},
        "autoscaling": {
            "prometheus": "http://prometheus:9090",
            "workloads": [
                {"name": "m", "namespace": "a", "pipeline": "b/p", "stage": "s", "maxReplicas": 9}
            ],
        },
    },
}


def rendered(values: Data) -> list[Data]:
    """Return all documents of the chart."""
    with helm_python.Chart.load(str(CHART)) as chart:
        texts = chart.render(IMAGE | values, name="conveyor", namespace="etl")
    return [
        document
        for name, text in texts.items()
        if not name.endswith(("NOTES.txt", ".tpl"))
        for document in yaml.safe_load_all(text)
        if document
    ]


def one(documents: list[Data], kind: str, ending: str = "") -> Data:
    (found,) = (
        each
        for each in documents
        if each["kind"] == kind and each["metadata"]["name"].endswith(ending)
    )
    return found


def check(documents: list[Data]) -> None:
    """Validate each document against its kind's schema, rejecting unknown keys."""
    for document in documents:
        if document["kind"] not in UNKNOWN:
            for release in VERSIONS:
                kubernetes_validate.validate(document, release, strict=True)


@pytest.mark.parametrize("name", VALUES)
def test_the_chart_gives_what_kubernetes_takes(name: str) -> None:
    """Helm's linter reports nothing either."""
    said = helm_python.lint(str(CHART), IMAGE | VALUES[name], strict=True, namespace="etl")
    assert [
        message for message in said["messages"] if "icon is recommended" not in str(message)
    ] == []
    check(rendered(VALUES[name]))


def test_the_plain_manifests_are_up_to_date() -> None:
    """The chart's generated files are current too, and all are valid."""
    command = [sys.executable, str(ROOT / "tools" / "deployment.py"), "--check"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    for path in (*(ROOT / "deploy" / "manifests").glob("*.yaml"), FIRST):
        check(list(yaml.safe_load_all(path.read_text())))


def test_the_chart_runs_the_release_beside_it() -> None:
    """The image tag defaults to this release."""
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["appVersion"] == version("conveyor-router") == version("conveyor-kubernetes")


@pytest.mark.parametrize("kind", POD_AT)
def test_pods_with_a_sidecar_are_pods(kind: str) -> None:
    """Covers every kind that `conveyor inject` supports."""
    job = kind in ("Job", "CronJob")
    document: Data = {
        "spec": {
            "containers": [{"name": "a", "image": "a"}],
            "restartPolicy": "Never" if job else "Always",
        }
    }
    for key in reversed(POD_AT[kind]):
        document = {key: document}
    selector: Data = {"selector": {"matchLabels": {"a": "b"}}}
    further = {"CronJob": {"schedule": "@daily"}, "Job": {}, "Pod": {}}
    further["StatefulSet"] = {"serviceName": "a", **selector}
    document["spec"] |= further.get(kind, selector)
    group = "v1" if kind == "Pod" else "batch/v1" if job else "apps/v1"
    whole = {"apiVersion": group, "kind": kind, "metadata": {"name": "a"}, **document}
    result = CliRunner().invoke(cli, ["inject", "-f", "-"], input=yaml.safe_dump(whole))
    check([yaml.safe_load(result.stdout)])


def environments(documents: list[Data]) -> Iterator[dict[str, str]]:
    """Return the environment of each router in a StatefulSet, with pod fields resolved."""
    routers = one(documents, "StatefulSet")
    (container,) = routers["spec"]["template"]["spec"]["containers"]
    for number in range(1, routers["spec"]["replicas"] + 1):
        name = f"{routers['metadata']['name']}-{number}"
        fields = {
            "metadata.name": name,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(number),
        }
        yield {
            variable["name"]: variable["value"].replace("$(POD_NAME)", name)
            if "value" in variable
            else fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            for variable in container["env"]
        }


@pytest.mark.parametrize("name", ["defaults", "insecure", "one router", "everything"])
def test_routers_understand_what_they_are_told(name: str) -> None:
    """Each router's advertised name is listed as a peer and is provided by the Service."""
    documents = rendered(VALUES[name])
    told = [load_settings(RouterSettings, environ=one) for one in environments(documents)]
    names = {router.advertise_raft_addr for router in told}
    assert all(set(router.peers) == names for router in told)
    service = one(documents, "Service", "-peers")
    assert service["spec"]["publishNotReadyAddresses"]
    assert names == {
        f"conveyor-router-{n}.{service['metadata']['name']}.etl:50052"
        for n in range(1, len(told) + 1)
    }
    if name == "everything":
        assert (told[0].backup.url, told[0].backup.keep) == ("s3://backups/prod", 9)


def test_the_network_is_trusted_by_one_value_only() -> None:
    """Otherwise the chart has a persistent CA, TokenReview permission and no plaintext."""
    open_, secured, others = (
        rendered(VALUES[n]) for n in ("insecure", "defaults", "secured by others")
    )
    assert "Secret" not in {document["kind"] for document in [*open_, *others]}
    secret = one(secured, "Secret")
    assert secret["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}
    assert "conveyor-router-ca" in yaml.safe_dump(one(secured, "StatefulSet"))
    assert "from-cert-manager" in yaml.safe_dump(one(others, "StatefulSet"))
    assert "CONVEYOR_INSECURE" in yaml.safe_dump(open_)
    assert "CONVEYOR_INSECURE" not in yaml.safe_dump(secured)
    roles = [document.get("roleRef", {}).get("name") for document in secured]
    assert "system:auth-delegator" in roles


def test_routers_issue_certificates_from_the_authority_that_helm_makes() -> None:
    """The CA is usable for join tokens, and the controller becomes an operator."""
    documents = rendered({})
    kept = {key: b64decode(text) for key, text in one(documents, "Secret")["data"].items()}
    authority = Authority.load(kept["tls.crt"], kept["tls.key"])
    JoinToken.create(authority.certificate, "conveyor", ())
    key = new_key().public_key()
    issued = authority.issue(Principal(Role.ROUTER, "1"), key, "conveyor", time.time())
    certificate = PeerCertificate.read(x509.load_pem_x509_certificates(issued))
    assert certificate.distrusted([authority.certificate], time.time()) == ""
    account = one(documents, "Deployment")["spec"]["template"]["spec"]["serviceAccountName"]
    told = load_settings(RouterSettings, environ=next(environments(documents)))
    assert told.security.kubernetes_operators == (f"etl/{account}",)


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"router": {"replicas": 5}}, "router"),
        ({"routers": {"replica": 5}}, "replica"),
        ({"insecure": "no"}, "insecure"),
    ],
)
def test_a_value_that_the_chart_does_not_know_is_refused(values: Data, named: str) -> None:
    """An unknown value would otherwise be silently ignored."""
    with helm_python.Chart.load(str(CHART)) as chart:
        with pytest.raises(helm_python.HelmError, match=named):
            chart.validate_schema(values)
        chart.validate_schema(VALUES["everything"])


def test_one_release_has_the_definition_of_pipelines() -> None:
    """The CRD outlives the release, because pipelines may still exist."""
    crd = one(rendered({}), "CustomResourceDefinition")
    assert crd["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}
    others = rendered({"controller": {"definition": False}})
    assert "CustomResourceDefinition" not in {document["kind"] for document in others}
    assert one(others, "Deployment")


def test_an_even_number_of_routers_is_refused() -> None:
    """The error lists the valid numbers."""
    with pytest.raises(helm_python.HelmRenderError, match="an odd number: 1, 3 or 5"):
        rendered({"routers": {"replicas": 2}})


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"image": {"registry": ""}}, "--set image.registry="),
        ({"networkPolicy": {"sidecars": True}}, "needs sidecars.namespaces"),
    ],
)
def test_what_is_missing_is_named(values: Data, said: str) -> None:
    """The alternative would be a third party's image, or a policy that applies nowhere."""
    with pytest.raises(helm_python.HelmRenderError, match=said):
        rendered(values)


@pytest.mark.parametrize("name", ["defaults", "insecure"])
def test_every_container_has_a_tmp_and_answers_probes(name: str) -> None:
    """Probes use the port that the container is configured with."""
    documents = rendered(VALUES[name])
    for kind in ("StatefulSet", "Deployment"):
        pod = one(documents, kind)["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        mounts = {each["mountPath"]: each["name"] for each in container["volumeMounts"]}
        assert {"name": mounts["/tmp"], "emptyDir": {}} in pod["volumes"]
        told = {each["name"]: each.get("value") for each in container["env"]}
        port = int(told["CONVEYOR_HEALTH__LISTEN_ADDR"].rpartition(":")[2])
        assert container["livenessProbe"]["grpc"] == {"port": port}
        assert container["readinessProbe"]["grpc"] == {"port": port, "service": READY}


def test_a_release_keeps_to_its_namespaces() -> None:
    """Covers the controller's permissions, the sidecars' policies and monitoring."""
    documents = rendered(VALUES["everything"])

    def places(kind: str, ending: str) -> list[str | None]:
        named = [each["metadata"] for each in documents if each["kind"].endswith(kind)]
        return [each.get("namespace") for each in named if each["name"].endswith(ending)]

    assert places("RoleBinding", "-controller") == ["a", "b"]
    assert places("NetworkPolicy", "-sidecars") == ["a", "123"]
    assert one(documents, "PodMonitor")["spec"]["namespaceSelector"] == {"matchNames": ["a", "123"]}
    policy = next(
        each for each in documents if each["metadata"]["name"].endswith("etl-conveyor-sidecars")
    )
    sample = yaml.safe_load((ROOT / "deploy" / "manifests" / "sidecar.yaml").read_text())
    pod = sample["spec"]["template"]
    assert policy["spec"]["podSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
    ports = {
        each["name"]: each["containerPort"] for each in pod["spec"]["initContainers"][0]["ports"]
    }
    opened = [rule["ports"] for rule in policy["spec"]["ingress"]]
    assert opened == [[{"port": ports["conveyor"]}], [{"port": ports["conveyor-http"]}]]


def test_alarms_look_at_the_series_of_their_release() -> None:
    """They select by the monitors' label, and one alert fires if there are no series."""
    documents = rendered(VALUES["everything"])
    (routers,) = one(documents, "ServiceMonitor")["spec"]["endpoints"]
    (sidecars,) = one(documents, "PodMonitor")["spec"]["podMetricsEndpoints"]
    given = [{"targetLabel": "conveyor", "replacement": "etl/conveyor"}]
    assert routers["relabelings"] == sidecars["relabelings"] == given
    (group,) = one(documents, "PrometheusRule")["spec"]["groups"]
    for rule in group["rules"]:
        assert rule["expr"].count("conveyor_") == rule["expr"].count('{conveyor="etl/conveyor"}')
        assert rule["labels"]["conveyor"] == "etl/conveyor"
    assert any(rule["expr"].startswith("absent(conveyor_router_") for rule in group["rules"])
