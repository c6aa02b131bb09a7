"""The sidecar container that `conveyor inject` adds to a pod.

- It is an init container with `restartPolicy: Always`, so it starts before the services, stops
  after them, and does not keep a Job from completing.
- Its readiness probe has a separate port, because the kubelet's gRPC probes are plaintext only. It
  has no liveness probe: a sidecar does not listen until a router has responded, and a restart would
  not help.
- It can write only to its data directory and `/tmp`.
- It requests CPU and memory, which an autoscaler based on utilization needs. It sets no limits.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

NAME = "conveyor-sidecar"
LABEL = ("conveyor.dev/sidecar", "injected")
DATA_VOLUME, TOKEN_VOLUME, TMP_VOLUME = "conveyor-data", "conveyor-token", "conveyor-tmp"
TMP_DIRECTORY = "/tmp"  # noqa: S108 - private to the container
DATA_DIRECTORY = "/var/lib/conveyor"
TOKEN_DIRECTORY = "/var/run/secrets/conveyor"  # noqa: S105 - a path
AUTHORITY = "conveyor-ca"
"""The ConfigMap in the pod's namespace that holds the routers' CA certificate as `ca.crt`."""
SECRETS_DIRECTORY = "/etc/conveyor/secrets"
SECRET_VOLUME = "conveyor-secret-"  # noqa: S105 - a name prefix
"""The prefix of the volume name for each mounted Secret."""
USER = 65_532
GRACE = ("terminationGracePeriodSeconds", 55)
"""The grace period for pods that set none: 30 seconds for the services, 25 for the sidecar."""

Data = dict[str, Any]
SECRETS: Data = {"CONVEYOR_SECRETS_DIR": {"value": SECRETS_DIRECTORY}}
SECURITY: Data = {
    "CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN": {"value": f"{TOKEN_DIRECTORY}/token"},
    "CONVEYOR_SECURITY__CA": {"value": f"{TOKEN_DIRECTORY}/ca.crt"},
}


@dataclass(frozen=True, slots=True)
class SidecarContainer:
    """The configurable properties of the sidecar container."""

    image: str
    routers: str
    port: int
    metrics_port: int
    health_port: int
    variables: Mapping[str, str] = field(default_factory=dict)
    data_volume: str = ""
    """A volume for dead letters and spilled records. Without one, they are lost with the pod."""
    insecure: bool = False
    """Connect in plaintext, to routers that have no certificates."""
    secrets: Sequence[str] = ()
    """The Secrets that manifests may refer to as `${file:NAME/KEY}`."""

    def container(self) -> Data:
        """Return the container spec."""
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
        """Return the additional volumes that the pod needs."""
        token = {"audience": "conveyor", "expirationSeconds": 3600, "path": "token"}
        sources = [{"serviceAccountToken": token}, {"configMap": {"name": AUTHORITY}}]
        volumes: list[Data] = []
        if not self.data_volume:
            volumes.append({"name": DATA_VOLUME, "emptyDir": {}})
        volumes.append({"name": TMP_VOLUME, "emptyDir": {}})
        if not self.insecure:
            volumes.append({"name": TOKEN_VOLUME, "projected": {"sources": sources}})
        for name in self.secrets:
            # Optional, so that the pod starts without it. Stages that need it wait, and `conveyor
            # why` reports that.
            secret = {"secretName": name, "optional": True}
            volumes.append({"name": SECRET_VOLUME + name, "secret": secret})
        return volumes


def _field(path: str) -> Data:
    return {"valueFrom": {"fieldRef": {"fieldPath": path}}}
