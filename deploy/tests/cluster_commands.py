"""Fakes of `kubectl` and `helm` for the commands in the manual.

Manifests are validated against the Kubernetes schemas, and values against the chart. Pipelines go
to the API at `KUBERNETES_API`, and commands for a router's pod run locally.

    python cluster_commands.py kubectl apply -f flights.yaml
"""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import yaml

from conveyor_kubernetes.resource_definition import API_VERSION, definition

PATH = f"/apis/{API_VERSION}/namespaces/default/pipelines"


def asked(method: str, path: str, data: Any = None) -> Any:
    request = urllib.request.Request(
        os.environ["KUBERNETES_API"] + path,
        None if data is None else json.dumps(data).encode(),
        {"Content-Type": "application/json"},
        method=method,
    )
    with urllib.request.urlopen(request, timeout=10) as answer:
        return json.load(answer)


def apply(place: str) -> None:
    text = sys.stdin.read() if place == "-" else Path(place).read_text()
    for document in yaml.safe_load_all(text):
        kind, name = document["kind"].lower(), document["metadata"]["name"]
        if document["apiVersion"] == API_VERSION:
            asked("POST", PATH, document)
            print(f"{kind}.conveyor.dev/{name} created")
        else:
            import kubernetes_validate

            kubernetes_validate.validate(document, "1.37", strict=True)
            print(f"{kind}.{document['apiVersion'].partition('/')[0]}/{name} configured")


def wait(condition: str, which: str) -> None:
    key, value = re.findall(r"\{\.status\.(\w+)\}=(.+)$", condition)[0]
    for _ in range(600):
        status = asked("GET", f"{PATH}/{which.partition('/')[2]}").get("status", {})
        if str(status.get(key)) == value:
            print(f"pipeline.conveyor.dev/{which.partition('/')[2]} condition met")
            return
        time.sleep(0.05)
    sys.exit("timed out waiting for the condition")


def get() -> None:
    (version,) = definition()["spec"]["versions"]
    columns = [
        (one["name"].upper(), one["jsonPath"].rpartition(".")[2])
        for one in version["additionalPrinterColumns"]
    ]
    print("  ".join(["NAME", *(heading for heading, _ in columns)]))
    for one in asked("GET", PATH)["items"]:
        cells = [str(one["status"].get(key, "")) for _, key in columns]
        print("  ".join([one["metadata"]["name"], *cells]))


def delete() -> None:
    for one in asked("GET", PATH)["items"]:
        name = one["metadata"]["name"]
        asked("DELETE", f"{PATH}/{name}")
        while any(left["metadata"]["name"] == name for left in asked("GET", PATH)["items"]):
            time.sleep(0.05)
        print(f'pipeline.conveyor.dev "{name}" deleted')


def kubectl(words: list[str]) -> None:
    words = words[2:] if words[0] == "-n" else words
    match words:
        case ["apply", "-f", place]:
            apply(place)
        case ["rollout", "status", which]:
            print(f"{which} is ready")
        case ["exec", _, "--", *command]:
            here = [word.replace("/data/router", os.environ["ROUTER_DATA"]) for word in command]
            sys.exit(subprocess.run(here, check=False).returncode)
        case ["create", "configmap", name, source]:
            file = Path(source.removeprefix("--from-file="))
            assert file.name == "ca.crt"
            assert file.read_text().startswith("-----BEGIN CERTIFICATE-----")
            print(f"configmap/{name} created")
        case ["create", "secret", "generic", name, literal]:
            assert literal.startswith("--from-literal=")
            print(f"secret/{name} created")
        case ["wait", condition, which]:
            wait(condition, which)
        case ["get", "pipelines"]:
            get()
        case ["delete", "pipelines", "--all", "--all-namespaces"]:
            delete()
        case _:
            sys.exit(f"this double does not know kubectl {' '.join(words)}")


def helm(words: list[str]) -> None:
    if words[0] == "uninstall":
        print(f'release "{words[1]}" uninstalled')
        return
    name, chart = words[1:3]
    import helm_python

    kept = Path("helm-values.json")
    values: dict[str, Any] = {}
    if "--reset-then-reuse-values" in words:
        values = json.loads(kept.read_text())
    with helm_python.Chart.load(chart) as loaded:
        for option, value in itertools.pairwise(words):
            if option == "--set":
                known: Any = loaded.values
                for key in value.partition("=")[0].split("."):
                    known = known[key]
                section, key = value.partition("=")[0].split(".")
                values.setdefault(section, {})[key] = value.partition("=")[2]
        rendered = loaded.render(values, name=name, namespace=words[words.index("-n") + 1])
    kept.write_text(json.dumps(values))
    print(next(text for path, text in rendered.items() if path.endswith("NOTES.txt")))


if __name__ == "__main__":
    {"kubectl": kubectl, "helm": helm}[sys.argv[1]](sys.argv[2:])
