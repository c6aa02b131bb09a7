"""The chart's connector hosts: what is rendered, and what is rejected."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import helm_python
import kubernetes_validate
import pytest
import yaml

from conveyor_cli.inject.sidecar_container import GRACE, LABEL, SidecarContainer
from conveyor_connectors import Policy
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.host.policy_file import load_policy

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy" / "chart"
NAME = "conveyor-connectors-shop"
CLOSED = {"sidecars": {"namespaces": ["shop"]}, "networkPolicy": {"sidecars": True}}
WEBHOOKS = {"policy": {"connectors": ["*"], "listen": ["*:*"]}, "webhooks": {"ports": [8080]}}

Data = dict[str, Any]


def rendered(values: Data) -> dict[tuple[str, str], Data]:
    """Return the hosts' objects and the NetworkPolicies, by kind and name."""
    values = {"image": {"registry": "localhost"}} | values
    with helm_python.Chart.load(str(CHART)) as chart:
        chart.validate_schema(values)
        texts = chart.render(values, name="conveyor", namespace="etl")
    whole = "\n---\n".join(texts[f"conveyor/templates/{n}.yaml"] for n in ("connectors", "network"))
    documents = filter(None, yaml.safe_load_all(whole))
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def shop(**host: Any) -> Data:
    return {"connectorHosts": {"shop": {"policy": {"connectors": ["*"]}} | host}}


def template(values: Data) -> Data:
    return dict(rendered(values)["StatefulSet", NAME]["spec"]["template"])


def test_the_values_on_the_page(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "kubernetes.md").read_text()
    values: Data = {}
    for text in re.findall(r"```yaml\n(connectorHosts:.*?)```", page, re.DOTALL):
        more = yaml.safe_load(text)["connectorHosts"]["shop"]
        values |= more | {"policy": values.get("policy", {}) | more["policy"]}
    found = rendered(shop(**values) | CLOSED)
    for document in found.values():
        for release in ("1.29", "1.37"):
            kubernetes_validate.validate(document, release, strict=True)
    hosts = [one for (_, name), one in found.items() if name.startswith(NAME)]
    assert [one["metadata"]["namespace"] for one in hosts] == ["shop"] * 6
    (tmp_path / "policy.yaml").write_text(found["ConfigMap", NAME]["data"]["policy.yaml"])
    policy = load_policy(tmp_path / "policy.yaml", {name for name, _ in Catalog().names()})
    assert policy == Policy.model_validate(values["policy"])
    (host,) = found["StatefulSet", NAME]["spec"]["template"]["spec"]["containers"]
    assert "--label=zone=analytics" in host["args"]
    assert values["volumeMounts"][0] in host["volumeMounts"]


def test_the_chart_knows_every_key_of_the_policy() -> None:
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())["connectorHostDefaults"]
    assert defaults["policy"] == Policy().model_dump(mode="json", by_alias=True)


@pytest.mark.parametrize("insecure", [False, True])
def test_the_sidecar_is_the_one_that_inject_adds(insecure: bool) -> None:
    pod = template(shop(secrets=["pg"]) | {"insecure": insecure})
    (sidecar,) = pod["spec"]["initContainers"]
    variables = {"CONVEYOR_DISCOVERY__SOCKETS": "/run/conveyor"}
    injected = SidecarContainer(
        "", "conveyor-router.etl:50051", 9091, 9101, 9102, variables, "data", insecure, ["pg"]
    )
    expected = injected.container()
    for key in ("name", "restartPolicy", "env", "ports", "readinessProbe", "resources"):
        assert sidecar[key] == expected[key]
    assert sidecar["volumeMounts"][1:-1] == expected["volumeMounts"][1:]
    assert all(volume in pod["spec"]["volumes"] for volume in injected.volumes())
    security = pod["spec"]["securityContext"] | sidecar["securityContext"]
    assert all(security[key] == value for key, value in expected["securityContext"].items())
    assert pod["metadata"]["labels"][LABEL[0]] == LABEL[1]
    assert pod["spec"][GRACE[0]] == GRACE[1]


def test_the_containers_share_only_the_sockets() -> None:
    pod = template(shop(secrets=["pg"], sidecar={"envFrom": [{"secretRef": {"name": "a"}}]}))[
        "spec"
    ]
    (sidecar,), (host,) = pod["initContainers"], pod["containers"]
    ours, theirs = (
        {(mount["name"], mount.get("subPath")) for mount in one["volumeMounts"]}
        for one in (sidecar, host)
    )
    assert ours & theirs == {("conveyor-sockets", None)}
    assert ("data", None) not in theirs
    assert ("envFrom" in sidecar, "envFrom" in host) == (True, False)
    assert host["securityContext"]["runAsUser"] != pod["securityContext"]["runAsUser"]
    assert pod["automountServiceAccountToken"] is False


def test_a_changed_policy_restarts_the_pods() -> None:
    assert template(shop()) == template(shop(replicas=2))
    assert template(shop()) != template(shop(policy={"connectors": ["map"]}))


def test_entries_override_the_defaults_but_not_each_other() -> None:
    defaults = {"policy": {"connectors": ["map"], "cloudIdentity": True, "read": ["/in"]}}
    own = {"namespace": 2026, "replicas": 0, "policy": {"cloudIdentity": False, "read": []}}
    own |= {"state": {"secret": "pg"}, "pod": {"nodeSelector": {"disk": "ssd"}}}
    found = rendered({"connectorHostDefaults": defaults, "connectorHosts": {"a": own, "b": {}}})
    a, b = (found["StatefulSet", f"conveyor-connectors-{key}"] for key in "ab")
    assert (a["metadata"]["namespace"], a["spec"]["replicas"]) == ("2026", 0)
    assert (b["metadata"]["namespace"], b["spec"]["replicas"]) == ("b", 1)
    assert a["spec"]["selector"] != b["spec"]["selector"]
    pod = a["spec"]["template"]["spec"]
    assert pod["nodeSelector"] == {"disk": "ssd"}
    reference = {"secretKeyRef": {"name": "pg", "key": "url"}}
    assert {"name": "CONVEYOR_STATE", "valueFrom": reference} in pod["containers"][0]["env"]
    texts = (
        found["ConfigMap", f"conveyor-connectors-{key}"]["data"]["policy.yaml"] for key in "ab"
    )
    policies = [Policy.model_validate(yaml.safe_load(text)) for text in texts]
    assert [(one.cloud_identity, one.read) for one in policies] == [(False, ()), (True, ("/in",))]


def test_webhook_ports_are_opened_only_where_a_policy_has_closed_them() -> None:
    """Elsewhere, a policy for the webhooks alone would close the sidecar's ports."""
    key = "NetworkPolicy", f"{NAME}-webhooks"
    assert key not in rendered(shop(**WEBHOOKS))
    assert ("Service", key[1]) not in rendered(shop())
    found = rendered(shop(**WEBHOOKS) | CLOSED)
    assert found[key]["spec"]["ingress"] == [{"ports": [{"port": 8080}]}]
    routers = found["NetworkPolicy", "conveyor-router"]["spec"]["ingress"][1]["from"][0]
    labels = found["StatefulSet", NAME]["spec"]["template"]["metadata"]["labels"]
    for selector in (
        found[key]["spec"]["podSelector"]["matchLabels"],
        found["Service", key[1]]["spec"]["selector"],
        found["NetworkPolicy", "etl-conveyor-sidecars"]["spec"]["podSelector"]["matchLabels"],
        routers["podSelector"]["matchLabels"],
    ):
        assert selector.items() <= labels.items()


@pytest.mark.parametrize(
    ("values", "message"),
    [
        (shop(policy={}), "shop.policy.connectors is required"),
        (shop(policy={"connectors": ["*"], "conect": []}), "conect"),
        (shop(replica=2), "replica"),
        (shop(secrets=["a.b"]), "secrets"),
        (shop(namespace="other") | CLOSED, "add other to sidecars.namespaces"),
        (shop(webhooks={"ports": [9101]}), "the sidecar uses port 9101"),
        (shop(webhooks={"ports": [8080]}), "needs policy.listen"),
        (shop(webhooks={"from": [{"podSelector": {}}]}), "needs networkPolicy.enabled"),
        ({"connectorHosts": {"Shop": {}}}, "Shop"),
        ({"connectorHosts": {"a" * 33: {}}}, "more than 52 characters"),
    ],
)
def test_mistakes_are_rejected(values: Data, message: str) -> None:
    with pytest.raises(helm_python.HelmError, match=message):
        rendered(values)
