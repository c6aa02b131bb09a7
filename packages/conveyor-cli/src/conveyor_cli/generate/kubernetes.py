"""A kustomization with the Helm chart's routers and a StatefulSet for the project.

`templates/routers.yaml` is the rendered chart. The sidecar gets its certificate from the init
container instead of its service account, whose token would tie the pipelines' namespace to the
pod's. Pipelines therefore keep the names under which their state is stored.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import yaml

from conveyor_cli.deploy.volume import APPLIED
from conveyor_cli.generate import processes
from conveyor_cli.generate.blueprint import Blueprint
from conveyor_cli.generate.output import digest
from conveyor_cli.generate.processes import STOP_S, Layout, Process
from conveyor_cli.generate.shared_files import as_yaml, image_files, rendered, shared_files
from conveyor_cli.inject.sidecar_container import LABEL, TMP_DIRECTORY, SidecarContainer

Data = dict[str, Any]

_AUTHORITY = "/var/run/secrets/conveyor-ca"
_HEALTH_PORT = 9102
_ROUTER_INPUTS = ("Containerfile", "packages/install.sh", "packages/conveyor/", "packages/router/")
_IMAGE_INPUTS = {"router": _ROUTER_INPUTS, "project": ("Containerfile", "packages/", "release/")}


def kubernetes_files(blueprint: Blueprint, registry: str, namespace: str) -> dict[str, bytes]:
    """Return all files, by their paths in the output."""
    blueprint.require_s3_checkpoints()
    name = blueprint.name
    migrate = f"kubectl -n {namespace} exec -i {name}-0 -c prepare -- conveyor migrate"
    files = shared_files(blueprint, migrate) | image_files()
    images = {role: f"{registry}/{name}-{role}" for role in _IMAGE_INPUTS}
    tags = {role: _tag(files, inputs) for role, inputs in _IMAGE_INPUTS.items()}
    values = {"name": name, "namespace": namespace, "migrate": migrate}
    routers = list(yaml.safe_load_all(rendered("routers.yaml", **values)))
    (pod,) = (one["spec"]["template"]["spec"] for one in routers if one["kind"] == "StatefulSet")
    _adapt_routers(pod, blueprint, images["router"])
    (policy,) = (one["spec"] for one in routers if one["kind"] == "NetworkPolicy")
    # The init container restores the imported positions through the Raft port.
    project_pod = {"podSelector": {"matchLabels": _labels(name)}}
    policy["ingress"].append({"ports": [{"port": "raft"}], "from": [project_pod]})
    kustomization = {
        "apiVersion": "kustomize.config.k8s.io/v1beta1",
        "kind": "Kustomization",
        "namespace": namespace,
        "resources": ["routers.yaml", "project.yaml"],
        "images": [{"name": images[role], "newTag": tags[role]} for role in images],
    }
    project = _project(blueprint, _pod(blueprint, namespace, images["project"], pod))
    return files | {
        "kustomization.yaml": as_yaml(kustomization),
        "routers.yaml": as_yaml(*routers),
        "project.yaml": as_yaml(*project),
        "build.sh": rendered("build.sh", **{role: f"{images[role]}:{tags[role]}" for role in tags}),
        "README.md": rendered("kubernetes.md", **values),
    }


def _tag(files: Mapping[str, bytes], inputs: tuple[str, ...]) -> str:
    """Return a tag that changes with an image's inputs, so that only affected pods restart."""
    used = [f"{name} {digest(files[name])}" for name in sorted(files) if name.startswith(inputs)]
    return "r" + digest("\n".join(used).encode())[:12]


def _adapt_routers(pod: Data, blueprint: Blueprint, image: str) -> None:
    (router,) = pod["containers"]
    pod["automountServiceAccountToken"] = False
    kept = [one for one in router["env"] if one["name"] != "CONVEYOR_SECURITY__KUBERNETES"]
    router |= {
        "image": image,
        "command": ["conveyor-router"],
        "env": [*kept, *_env(processes.checkpoint_variables(blueprint, ""))],
        "envFrom": [{"secretRef": {"name": f"{blueprint.name}-routers", "optional": True}}],
    }


def _pod(blueprint: Blueprint, namespace: str, image: str, routers: Data) -> Data:
    name = blueprint.name
    authority = processes.authority_at(f"{_AUTHORITY}/tls.crt", f"{_AUTHORITY}/tls.key")
    layout = Layout(f"{name}-router.{namespace}:50051", authority)
    ports = layout.sidecar_port, layout.metrics_port, _HEALTH_PORT
    injected = SidecarContainer(image, layout.routers, *ports).container()

    def container(process: Process) -> Data:
        mounts = [
            {"name": "data", "mountPath": f"{layout.data}/{part}", "subPath": part}
            for part in process.parts
        ]
        mounts.append({"name": "sockets", "mountPath": layout.sockets})
        mounts.append({"name": "tmp", "mountPath": TMP_DIRECTORY, "subPath": process.name})
        return {
            "name": process.name,
            "image": image,
            "command": list(process.command),
            "workingDir": mounts[0]["mountPath"],
            "env": _env(process.variables),
            "envFrom": [{"secretRef": {"name": name, "optional": not blueprint.variables}}],
            "resources": {"requests": {"cpu": "250m", "memory": "256Mi"}},
            "securityContext": injected["securityContext"],
            "volumeMounts": mounts,
        }

    prepare = container(processes.prepare(layout))
    prepare["command"].append("--wait")
    prepare["volumeMounts"].append({"name": "ca", "mountPath": _AUTHORITY, "readOnly": True})
    sidecar = injected | container(processes.sidecar(blueprint, layout))
    sidecar["env"] += _env({"CONVEYOR_HEALTH_PORT": str(_HEALTH_PORT)})
    volumes = [*routers["volumes"], {"name": "sockets", "emptyDir": {}}]
    if blueprint.secret_files:
        items = [{"key": one.replace("/", "."), "path": one} for one in blueprint.secret_files]
        volumes.append({"name": "files", "secret": {"secretName": f"{name}-files", "items": items}})
        sidecar["volumeMounts"].append({"name": "files", "mountPath": layout.secrets})
    apply = container(processes.apply(layout))
    apply["command"].append("--wait")
    apply["resources"] = {"requests": {"cpu": "10m", "memory": "128Mi"}}
    apply["readinessProbe"] = {"exec": {"command": ["test", "-s", APPLIED]}}
    return {
        "serviceAccountName": name,
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 2 * STOP_S,  # The services stop, and then the sidecar.
        "securityContext": routers["securityContext"],
        "initContainers": [prepare, sidecar],
        "containers": [*map(container, processes.services(blueprint, layout)), apply],
        "volumes": volumes,
    }


def _project(blueprint: Blueprint, pod: Data) -> list[Data]:
    name = blueprint.name
    labels = _labels(name)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    workload = {
        "serviceName": name,
        "replicas": 1,
        # With the default policy, a pod that never became ready blocks the rollout of its fix.
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels | dict([LABEL])}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    metadata = {"name": name, "labels": labels}
    service = {"clusterIP": "None", "selector": labels}
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": workload},
    ]


def _labels(name: str) -> dict[str, str]:
    return {"app.kubernetes.io/instance": name, "app.kubernetes.io/component": "project"}


def _env(variables: Mapping[str, str]) -> list[Data]:
    return [{"name": name, "value": value} for name, value in variables.items()]
