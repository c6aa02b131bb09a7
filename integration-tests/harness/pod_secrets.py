"""What Kubernetes mounts below `/var/run/secrets` of a pod, made from the pod's specification.

The cluster has one Secret with an authority, and a ConfigMap of the same name with its certificate.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from conveyor_grpc.identity.authority import Authority
from harness.kubernetes_api import KubernetesApi

Data = dict[str, Any]
RUN = Path("/var/run")


class PodSecrets:
    """Writes a pod's secrets, and registers its tokens with the API.

    Args:
        folder: Gets one directory per pod.
        api: The API server, which must serve HTTPS.
        name: The name of the Secret and the ConfigMap.
    """

    def __init__(self, folder: Path, api: KubernetesApi, name: str) -> None:
        self._folder = folder
        self._api = api
        self._name = name
        authority = Authority.create(time.time())
        self._secret = {"tls.crt": authority.pem, "tls.key": authority.key_pem}
        self._map = {"ca.crt": authority.pem}

    def write(self, pod: str, spec: Data, container: Data, namespace: str) -> Path:
        """Write one container's mounts, and return the directory to use as its `/run`."""
        run = self._folder / pod / "run"
        assert self._api.folder is not None
        own = {file: (self._api.folder / file).read_bytes() for file in ("ca.crt", "token")}
        own["namespace"] = namespace.encode()
        _put(run / "secrets/kubernetes.io/serviceaccount", own)
        account = f"{namespace}:{spec.get('serviceAccountName', 'default')}"
        volumes = {one["name"]: one for one in spec.get("volumes", ())}
        for mount in container["volumeMounts"]:
            place = Path(mount["mountPath"])
            if place.is_relative_to(RUN):
                for files in self._files(volumes[mount["name"]], pod, account):
                    _put(run / place.relative_to(RUN), files)
        return run

    def _files(self, volume: Data, pod: str, account: str) -> Iterator[Mapping[str, bytes]]:
        sources: Sequence[Data] = volume.get("projected", {}).get("sources", [volume])
        for source in sources:
            if token := source.get("serviceAccountToken"):
                assert token["audience"] == "conveyor"
                self._api.know(f"token of {pod}", account, pod)
                yield {token["path"]: f"token of {pod}".encode()}
                continue
            held = self._map if "configMap" in source else self._secret
            wanted = source.get("configMap") or source["secret"]
            assert self._name in (wanted.get("name"), wanted.get("secretName"))
            items = wanted.get("items") or [{"key": key, "path": key} for key in held]
            yield {item["path"]: held[item["key"]] for item in items}


def _put(place: Path, files: Mapping[str, bytes]) -> None:
    place.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (place / name).write_bytes(content)
