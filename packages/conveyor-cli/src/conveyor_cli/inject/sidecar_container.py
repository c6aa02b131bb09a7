"""The sidecar as a container in a pod of Kubernetes: what `conveyor inject` adds.

- It is an init container with `restartPolicy: Always`: it starts before the services, ends after
  them, and keeps no Job from completing.
- Readiness is asked at a port of its own, because the kubelet speaks gRPC without encryption only.
  There is no liveness probe: until the first router has answered, a sidecar listens nowhere, and
  restarting it would help nobody.
- It can write into its data directory and into `/tmp`, and nowhere else.
- CPU and memory are requested, or an autoscaler that goes by their use could not work; they are not
  limited.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

NAME = "conveyor-sidecar"
LABEL = ("conveyor.dev/sidecar", "injected")
DATA_VOLUME, TOKEN_VOLUME, TMP_VOLUME = "conveyor-data", "conveyor-token", "conveyor-tmp"
TMP_DIRECTORY = "/tmp"  # noqa: S108 - the container's own
DATA_DIRECTORY = "/var/lib/conveyor"
TOKEN_DIRECTORY = "/var/run/secrets/conveyor"  # noqa: S105 - a place
AUTHORITY = "conveyor-ca"
"""The ConfigMap in the pod's namespace that has the routers' authority, as `ca.crt`."""
SECRETS_DIRECTORY = "/etc/conveyor/secrets"
SECRET_VOLUME = "conveyor-secret-"  # noqa: S105 - how names begin
"""Before a Secret's name: the volume that has it."""
USER = 65_532
GRACE = ("terminationGracePeriodSeconds", 55)
"""Of a pod that says nothing: Kubernetes' 30 seconds for its services, then 25 for the sidecar."""

Data = dict[str, Any]
SECRETS: Data = {"CONVEYOR_SECRETS_DIR": {"value": SECRETS_DIRECTORY}}
SECURITY: Data = {
    "CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN": {"value": f"{TOKEN_DIRECTORY}/token"},
    "CONVEYOR_SECURITY__CA": {"value": f"{TOKEN_DIRECTORY}/ca.crt"},
}


@dataclass(frozen=True, slots=True)
class SidecarContainer:
    """What can be chosen of a sidecar."""

    image: str
    routers: str
    port: int
    metrics_port: int
    health_port: int
    variables: Mapping[str, str] = field(default_factory=dict)
    data_volume: str = ""
    """A volume of the pod for dead letters and spilled records; without one they go with it."""
    insecure: bool = False
    """Prove nothing to the routers, which have no certificates either."""
    secrets: Sequence[str] = ()
    """The pod's Secrets that manifests may name, as `${file:NAME/KEY}`."""

    def container(self) -> Data:
        """Return the container."""
        variables: dict[str, Data] = {
            "POD_NAME": _field("metadata.name"),
            "NAMESPACE": _field("metadata.namespace"),
            "CLUSTER_ENDPOINT": {"value": self.routers},
            "GRPC_PORT": {"value": str(self.port)},
            "METRICS_PORT": {"value": str(self.metrics_port)},
            "CONVEYOR_HEALTH_PORT": {"value": str(self.health_port)},
            "CONVEYOR_DATA_DIR": {"value": DATA_DIRECTORY},
            **({} if self.insecure else SECURITY),
            **(SECRETS if self.secrets else {}),
            **{name: {"value": value} for name, value in self.variables.items()},
        }
        data: Data = {"name": self.data_volume or DATA_VOLUME, "mountPath": DATA_DIRECTORY}
        if self.data_volume:
            data["subPathExpr"] = "conveyor/$(POD_NAME)"
        token: Data = {"name": TOKEN_VOLUME, "mountPath": TOKEN_DIRECTORY, "readOnly": True}
        tmp: Data = {"name": TMP_VOLUME, "mountPath": TMP_DIRECTORY}
        secrets: list[Data] = [
            {
                "name": SECRET_VOLUME + name,
                "mountPath": f"{SECRETS_DIRECTORY}/{name}",
                "readOnly": True,
            }
            for name in self.secrets
        ]
        return {
            "name": NAME,
            "image": self.image,
            "restartPolicy": "Always",
            "env": [{"name": name, **value} for name, value in variables.items()],
            "ports": [
                {"name": "conveyor", "containerPort": self.port},
                {"name": "conveyor-http", "containerPort": self.metrics_port},
                {"name": "conveyor-health", "containerPort": self.health_port},
            ],
            "readinessProbe": {"grpc": {"port": self.health_port, "service": "ready"}},
            "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
            "securityContext": {
                "runAsNonRoot": True,
                "runAsUser": USER,
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "volumeMounts": [data, tmp, *([] if self.insecure else [token]), *secrets],
        }

    def volumes(self) -> list[Data]:
        """Return the volumes that the pod needs besides its own."""
        token = {"audience": "conveyor", "expirationSeconds": 3600, "path": "token"}
        sources = [{"serviceAccountToken": token}, {"configMap": {"name": AUTHORITY}}]
        volumes: list[Data] = []
        if not self.data_volume:
            volumes.append({"name": DATA_VOLUME, "emptyDir": {}})
        volumes.append({"name": TMP_VOLUME, "emptyDir": {}})
        if not self.insecure:
            volumes.append({"name": TOKEN_VOLUME, "projected": {"sources": sources}})
        for name in self.secrets:
            # A pod starts without it; the stages that need it wait, and `conveyor why` says so.
            secret = {"secretName": name, "optional": True}
            volumes.append({"name": SECRET_VOLUME + name, "secret": secret})
        return volumes


def _field(path: str) -> Data:
    return {"valueFrom": {"fieldRef": {"fieldPath": path}}}
