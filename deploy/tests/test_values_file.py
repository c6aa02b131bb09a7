"""Numbers in values and names reach Kubernetes as the strings that were written.

Helm reads a values file differently from `--set`, so these tests run the `helm` command if it is
installed, and always Helm's own engine as a library.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import helm_python
import kubernetes_validate
import pytest
import yaml

from conveyor_config import RouterSettings, load_settings

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy" / "chart"
DIGEST = "sha256:" + 64 * "a"
NUMBERS = """
image: {registry: localhost, tag: 20261226}
ca: {secret: 12345678}
routers:
  env: {BIG: 33554432, HUGE: 1099511627776, SMALL: 0.25, ZERO: 0, FLAG: false, TEXT: "1e3"}
  storage: {size: 10737418240, className: 20000000}
  resources: {requests: {memory: 268435456}}
  podAnnotations: {prometheus.io/port: 9100, prometheus.io/scrape: true}
  serviceAccount: {annotations: {account: 123456789012}}
controller: {namespaces: [20261226, "20261226", "on"], podAnnotations: {build: 20261226}}
sidecars: {namespaces: [20261226]}
networkPolicy: {sidecars: true}
monitoring: {enabled: true, dashboard: true, labels: {shard: 10000000}}
"""
Render = Callable[..., str]


@pytest.fixture(params=["library", "command"])
def render(request: pytest.FixtureRequest) -> Render:
    def by_library(values: str, name: str = "conveyor", namespace: str = "etl") -> str:
        with helm_python.Chart.load(str(CHART)) as chart:
            if "null" not in values:  # The command drops these keys before it validates.
                chart.validate_schema(yaml.safe_load(values))
            texts = chart.render(yaml.safe_load(values), name=name, namespace=namespace)
        return "\n---\n".join(text for path, text in texts.items() if path.endswith(".yaml"))

    def by_command(values: str, name: str = "conveyor", namespace: str = "etl") -> str:
        command = ["helm", "template", name, str(CHART), "-n", namespace, "-f", "-"]
        command += ["--kube-version", "1.29.0"]
        done = subprocess.run(command, input=values, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ValueError(done.stderr)
        return done.stdout

    if request.param == "library":
        return by_library
    if shutil.which("helm") is None:
        pytest.skip("helm is not installed")
    return by_command


def by_kind(text: str) -> dict[str, Any]:
    """Validate all documents, and return the last one of each kind."""
    documents = [one for one in yaml.safe_load_all(text) if one]
    for document in documents:
        assert all(isinstance(one, str) for one in document["metadata"].get("labels", {}).values())
        if not document["apiVersion"].startswith("monitoring."):
            kubernetes_validate.validate(document, "1.29", strict=True)
    return {one["kind"]: one for one in documents}


def container(workload: Any) -> Any:
    return workload["spec"]["template"]["spec"]["containers"][0]


def variables(workload: Any) -> dict[str, str]:
    return {one["name"]: one["value"] for one in container(workload)["env"] if "value" in one}


def test_numbers_are_rendered_as_written(render: Render) -> None:
    text = render(NUMBERS)
    assert not re.findall(r"\de\+\d", text)
    found = by_kind(text)
    routers, controller = found["StatefulSet"], found["Deployment"]
    written = {"BIG": "33554432", "HUGE": "1099511627776", "SMALL": "0.25", "ZERO": "0"}
    assert variables(routers).items() >= (written | {"FLAG": "false", "TEXT": "1e3"}).items()
    assert container(routers)["image"] == "localhost/conveyor-router:20261226"
    claim = routers["spec"]["volumeClaimTemplates"][0]["spec"]
    assert claim["storageClassName"] == "20000000"
    assert claim["resources"]["requests"] == {"storage": "10737418240"}
    assert routers["spec"]["template"]["metadata"]["annotations"] == {
        "prometheus.io/port": "9100",
        "prometheus.io/scrape": "true",
    }
    assert controller["spec"]["template"]["metadata"]["annotations"] == {"build": "20261226"}
    assert variables(controller)["CONVEYOR_NAMESPACES"] == "20261226 on"
    assert found["PodMonitor"]["spec"]["namespaceSelector"] == {"matchNames": ["20261226"]}
    assert found["PodMonitor"]["metadata"]["labels"]["shard"] == "10000000"


@pytest.mark.parametrize("name", ["123", "true", "null"])
def test_a_release_and_a_namespace_can_look_like_other_types(render: Render, name: str) -> None:
    found = by_kind(render(NUMBERS, name, name))
    assert found["RoleBinding"]["subjects"][0]["namespace"] == name
    for kind in ("StatefulSet", "ServiceMonitor"):
        assert found[kind]["spec"]["selector"]["matchLabels"]["app.kubernetes.io/instance"] == name


def test_the_values_of_the_manual_pin_an_image_and_start_a_router(render: Render) -> None:
    page = (ROOT / "docs" / "kubernetes.md").read_text().partition("### Image digests")[2]
    found = by_kind(render(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)[0]))
    assert re.search(
        r"/conveyor-router:[\d.]+@sha256:9f86", container(found["StatefulSet"])["image"]
    )
    assert "@" not in container(found["Deployment"])["image"]
    size = {name: text for name, text in variables(found["StatefulSet"]).items() if "GRPC" in name}
    settings = load_settings(RouterSettings, environ={"CONVEYOR_NODE_ID": "1", **size})
    assert settings.grpc.max_message_size == 33_554_432


def test_a_malformed_digest_is_rejected(render: Render) -> None:
    values = "image: {registry: localhost, digests: {kubernetes: %s}}"
    assert container(by_kind(render(values % DIGEST))["Deployment"])["image"].endswith(f"@{DIGEST}")
    with pytest.raises((ValueError, helm_python.HelmError), match="digests"):
        render(values % "latest")


def test_a_number_that_helm_rounds_is_rejected(render: Render) -> None:
    with pytest.raises((ValueError, helm_python.HelmError), match="put it in quotes"):
        render("{image: {registry: localhost}, routers: {env: {ID: 12345678901234567891}}}")


def test_the_reused_values_of_an_earlier_chart_have_no_digests(render: Render) -> None:
    assert by_kind(render("image: {registry: localhost, digests: null}"))["StatefulSet"]


def test_a_generated_authority_comes_with_a_warning(render: Render) -> None:
    warning = "WARNING: this is a new certificate authority"
    assert warning in render("image: {registry: localhost}")
    assert warning not in render("{image: {registry: localhost}, ca: {secret: mine}}")
