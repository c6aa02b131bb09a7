"""Generate the derived files in `deploy/`: the chart's generated files and the plain manifests.

    python tools/deployment.py           write them
    python tools/deployment.py --check   fail if they are out of date

The `Pipeline` CRD comes from the manifest schema, the alerts from docs/monitoring.md, and the
Grafana dashboard from docs/reference/metrics.md (run tools/manual.py first). The plain manifests
are the chart rendered with its defaults, and `conveyor inject` run on a sample. Rendering the
chart needs `uv sync --group kubernetes`, and is skipped without it.
"""

from __future__ import annotations

import importlib.util
import json
import re
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path
from typing import Any

import yaml
from click.testing import CliRunner

from conveyor_cli.main import cli
from conveyor_kubernetes.resource_definition import definition

ROOT = Path(__file__).resolve().parents[1]
CHART = ROOT / "deploy" / "chart"
ALERTS_PAGE = (ROOT / "docs" / "monitoring.md").read_text()
METRICS_PAGE = (ROOT / "docs" / "reference" / "metrics.md").read_text()
TEMPLATES = ("routers.yaml", "network.yaml", "identity.yaml", "controller.yaml")
RELEASE = "NAMESPACE/RELEASE"
"""The placeholder for the `conveyor` label, which the chart's monitors add to all series."""
REGISTRY = "registry.example/team"
"""The placeholder registry in the plain manifests, which users replace with their own."""

Data = dict[str, Any]

GLANCE = (
    ("Records written", "sum by (pipeline) (rate(conveyor_stage_records_written_total[~]))", "ops"),
    ("Records read", "sum by (pipeline) (rate(conveyor_stage_records_read_total[~]))", "ops"),
    ("Watermark lag", "time() - min by (pipeline) (conveyor_stage_watermark_seconds)", "s"),
    ("Dead letters", "sum by (pipeline) (increase(conveyor_stage_records_dead_total[~]))", "none"),
    (
        "Failed service calls",
        "sum by (pipeline, stage) (rate(conveyor_stage_records_calls_failed_total[~]))",
        "ops",
    ),
    ("Pipelines by phase", "max by (phase) (conveyor_router_pipelines)", "none"),
    ("Routers that know the leader", "sum(conveyor_router_has_leader)", "none"),
    ("Slowest commit", "max by (pod) (conveyor_raft_commit_duration_us_max)", "µs"),
)
"""The overview panels: title, query (`~` stands for the rate window) and unit."""


def metrics() -> Iterator[tuple[str, str, str]]:
    """Yield section, name and description of each metric in the tables of the page."""
    for section in METRICS_PAGE.split("\n## ")[1:]:
        for name, text in re.findall(
            r"^\| `(conveyor_\w+)` \|.*\| (.+) \|$", section, re.MULTILINE
        ):
            yield section.partition("\n")[0], name, text


def narrowed(query: str, matcher: str) -> str:
    """Add a label matcher to every Conveyor metric in a query."""
    return re.sub(r"\bconveyor_\w+", lambda name: f"{name[0]}{{{matcher}}}", query)


def alerts() -> Data:
    """Return the manual's alert rules for one release, with their comments as summaries."""
    (text,) = re.findall(r"```yaml\n(groups:.*?)```", ALERTS_PAGE, re.DOTALL)
    remarks = dict(re.findall(r"- alert: (\w+) +# (.+)", text))
    rules: Data = yaml.safe_load(text)
    for rule in rules["groups"][0]["rules"]:
        rule["expr"] = narrowed(rule["expr"], f'conveyor="{RELEASE}"')
        rule["labels"] = {"severity": "warning", "conveyor": RELEASE}
        rule["annotations"] = {"summary": remarks[rule["alert"]]}
    return rules


def dashboard() -> Data:
    """Return the dashboard: the overview panels, and a collapsed row for each section."""
    panels: list[Data] = []
    for index, (title, query, unit) in enumerate(GLANCE):
        panels.append(panel(index, title, "", query, unit, top=0))
    sections: dict[str, list[tuple[str, str]]] = {}
    for section, name, text in metrics():
        sections.setdefault(section, []).append((name, text))
    top = 100
    for section, listed in sections.items():
        inner = [
            panel(index, name, text, query_of(name), "none", top=top + 1)
            for index, (name, text) in enumerate(listed)
        ]
        place = {"x": 0, "y": top, "w": 24, "h": 1}
        row = {"type": "row", "title": section, "collapsed": True, "gridPos": place}
        panels.append({**row, "panels": inner})
        top += 100
    numbered(panels, 1)
    source = {
        "name": "datasource",
        "type": "datasource",
        "query": "prometheus",
        "label": "Data source",
    }
    release = {
        "name": "conveyor",
        "type": "query",
        "label": "Release",
        "datasource": {"type": "prometheus", "uid": "${datasource}"},
        "query": "label_values(conveyor_router_has_leader, conveyor)",
        "refresh": 2,
    }
    return {
        "uid": "conveyor",
        "title": "Conveyor",
        "tags": ["conveyor"],
        "schemaVersion": 39,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [source, release]},
        "panels": panels,
    }


def numbered(panels: list[Data], number: int) -> int:
    """Give each panel an id; return the next one."""
    for one in panels:
        one["id"] = number
        number = numbered(one.get("panels", []), number + 1)
    return number


def query_of(name: str) -> str:
    """Return a metric's query, grouped by its main labels. Counters become rates."""
    if name.endswith("_latency_seconds"):
        return f"histogram_quantile(0.99, sum by (pipeline, le) (rate({name}_bucket[~])))"
    by = "pipeline, stage" if name.startswith("conveyor_stage_") else "pod"
    by = "pipeline, edge" if name.startswith("conveyor_edge_") else by
    by = "pipeline, stage" if name.endswith("_desired_replicas") else by
    by = "pipeline, stage, policy, subject, state, figure" if "_policy_" in name else by
    if name.endswith("_total"):
        return f"sum by ({by}) (rate({name}[~]))"
    return f"max by ({by}) ({name})"


def panel(index: int, title: str, text: str, query: str, unit: str, *, top: int) -> Data:
    """Return a time series panel. Four fit in one row."""
    source = {"type": "prometheus", "uid": "${datasource}"}
    query = narrowed(query, 'conveyor="$conveyor"')
    return {
        "type": "timeseries",
        "title": title,
        "description": text,
        "datasource": source,
        "gridPos": {"x": index % 4 * 6, "y": top + index // 4 * 7, "w": 6, "h": 7},
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": [
            {"refId": "A", "expr": query.replace("~", "$__rate_interval"), "datasource": source}
        ],
    }


FREE = {"resources"}
"""Values that have defaults but are passed to Kubernetes without validation."""
NUMERIC = {"tag", "secret", "className", "size", "namespace"}
"""Strings that YAML and `--set` turn into integers when they consist of digits."""
NAME = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"
DIGEST = {"type": ["string", "null"], "pattern": "^(sha256:[0-9a-f]{64})?$"}


def schema_of(value: Any, key: str = "") -> Data:
    """Infer a schema from a default value. The schema rejects unknown keys."""
    if isinstance(value, dict) and value and key not in FREE:
        known = {
            name: DIGEST if key == "digests" else schema_of(one, name)
            for name, one in value.items()
        }
        return {"type": "object", "properties": known, "additionalProperties": False}
    if value is None or isinstance(value, str):
        return {"type": ["string", *(["integer"] if key in NUMERIC else []), "null"]}
    kinds = {bool: "boolean", int: "integer", list: "array", dict: "object"}
    return {"type": kinds[type(value)]}


def values_schema() -> Data:
    """Return the schema against which Helm validates the chart's values."""
    schema = schema_of(yaml.safe_load((CHART / "values.yaml").read_text()))
    host = schema["properties"]["connectorHostDefaults"]
    keys = host["properties"]
    # A Secret's name becomes part of a volume's name.
    keys["secrets"]["items"] = {"type": ["string", "integer"], "pattern": NAME, "maxLength": 47}
    for allowed in keys["policy"]["properties"].values():
        if allowed["type"] == "array":
            allowed["items"] = {"type": "string"}
    webhooks = keys["webhooks"]["properties"]
    webhooks["type"] = {"enum": ["ClusterIP", "NodePort", "LoadBalancer"]}
    port = {"type": "integer", "minimum": 1, "maximum": 65_535}
    webhooks["ports"] |= {"items": port, "uniqueItems": True}
    schema["properties"]["connectorHosts"] |= {
        "propertyNames": {"pattern": NAME},
        "additionalProperties": {"$ref": "#/properties/connectorHostDefaults"},
    }
    workload: Data = {
        **{key: {"type": "string", "pattern": NAME} for key in ("name", "namespace")},
        **{key: {"type": "string", "minLength": 1} for key in ("pipeline", "stage")},
        "maxReplicas": {"type": "integer", "minimum": 1},
    }
    schema["properties"]["autoscaling"]["properties"]["workloads"]["items"] = {
        "type": "object",
        "properties": workload | {"kind": {"enum": ["Deployment", "StatefulSet"]}},
        "required": list(workload),
        "additionalProperties": False,
    }
    schema["properties"]["global"] = {"type": "object"}  # Set by parent charts.
    return {"$schema": "https://json-schema.org/draft-07/schema#", **schema}


def plain(title: str, documents: str) -> str:
    """Return a manifest with a header comment that names its generator."""
    return f"# {title} Generated by tools/deployment.py.\n{documents.strip()}\n"


def rendered() -> str:
    """Render the chart with an existing CA Secret, so that no manifest contains a key."""
    from helm_python import Chart  # noqa: PLC0415 - of the group `kubernetes`

    with Chart.load(str(CHART)) as chart:
        values = {"ca": {"secret": "conveyor-ca"}, "image": {"registry": REGISTRY}}
        found = chart.render(values, name="conveyor", namespace="conveyor")
    crd = (CHART / "generated" / "pipelines.yaml").read_text()  # It has its own manifest.
    texts = (found[f"conveyor/templates/{name}"].replace(crd, "") for name in TEMPLATES)
    whole = "\n---\n".join(text.strip().removeprefix("---") for text in texts)
    return whole.replace(
        "app.kubernetes.io/managed-by: Helm", "app.kubernetes.io/managed-by: kubectl"
    )


def router_template() -> str:
    """Render the chart's routers for `conveyor generate`, with placeholders for their names."""
    from helm_python import Chart  # noqa: PLC0415 - of the group `kubernetes`

    values = {
        "ca": {"secret": "the-release-ca"},
        "image": {"registry": REGISTRY},
        "controller": {"enabled": False},
        "sidecars": {"namespaces": ["the-namespace"]},
    }
    with Chart.load(str(CHART)) as chart:
        found = chart.render(values, name="the-release", namespace="the-namespace")
    texts = (found[f"conveyor/templates/{name}"] for name in TEMPLATES)
    documents = [one for text in texts for one in yaml.safe_load_all(text) if one]
    kept = [one for one in documents if one["kind"] != "ClusterRoleBinding"]
    text = yaml.safe_dump_all(kept, sort_keys=False, width=400)
    text = re.sub(r" (the-release|the-namespace)$", r' "\1"', text, flags=re.MULTILINE)
    text = text.replace("managed-by: Helm", "managed-by: kubectl")
    return text.replace("the-release", "@{name}").replace("the-namespace", "@{namespace}")


def injected() -> str:
    """Return the sample with a sidecar."""
    sample = str(ROOT / "deploy" / "manifests" / "service.yaml")
    image = f"{REGISTRY}/conveyor-sidecar:{version('conveyor-sidecar')}"
    result = CliRunner().invoke(
        cli, ["inject", "-f", sample, "--image", image], catch_exceptions=False
    )
    return result.stdout


def files() -> Iterator[tuple[Path, str]]:
    """Yield each file with the text that it should have."""
    generated, manifests = CHART / "generated", ROOT / "deploy" / "manifests"
    crd = definition()
    crd["metadata"]["annotations"] = {"helm.sh/resource-policy": "keep"}
    written = {"sort_keys": False, "width": 120, "allow_unicode": True}
    yield generated / "pipelines.yaml", yaml.safe_dump(crd, **written)
    title = "The Pipeline CustomResourceDefinition."
    yield manifests / "pipelines.yaml", plain(title, yaml.safe_dump(definition(), **written))
    yield generated / "alerts.yaml", yaml.safe_dump(alerts(), **written)
    yield generated / "dashboard.json", json.dumps(dashboard(), indent=1, ensure_ascii=False) + "\n"
    yield CHART / "values.schema.json", json.dumps(values_schema(), indent=1) + "\n"
    yield manifests / "sidecar.yaml", plain("service.yaml after `conveyor inject`.", injected())
    if importlib.util.find_spec("helm_python"):
        title = "The chart with its defaults, for `kubectl apply -n conveyor -f routers.yaml`."
        yield manifests / "routers.yaml", plain(title, rendered())
        templates = ROOT / "packages/conveyor-cli/src/conveyor_cli/generate/templates"
        yield templates / "routers.yaml", plain("The Helm chart's routers.", router_template())


def main() -> int:
    """Write the files, or compare them."""
    wrong = []
    for path, text in files():
        if path.exists() and path.read_text() == text:
            continue
        wrong.append(str(path.relative_to(ROOT)))
        if "--check" not in sys.argv[1:]:
            path.write_text(text)
    if wrong and "--check" in sys.argv[1:]:
        print(f"run python tools/deployment.py; out of date: {', '.join(wrong)}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
