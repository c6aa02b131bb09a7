"""The client of the Kubernetes API, which verifies the server's certificate as kubectl does."""

from __future__ import annotations

import ssl
import urllib.request

import httpx2
from lightkube import AsyncClient, KubeConfig
from lightkube.config.client_adapter import verify_cluster
from lightkube.core.exceptions import ConfigError


def api_client() -> AsyncClient:
    """Return a client for the pod's service account, or the current kubeconfig context.

    Raises:
        ConfigError: Neither is available, or a certificate file is unusable.
    """
    config = KubeConfig.from_env().get()
    if config is None or config.user is None:
        raise ConfigError("the kubeconfig has no current context with a user")
    try:
        context = verify_cluster(config.cluster, config.user, config.abs_file)
    except OSError as error:
        raise ConfigError(f"cannot load the certificates of the kubeconfig: {error}") from error
    # From Python 3.13 the default rejects certificates without key identifiers, which older EKS
    # clusters have. The chain, the validity and the host name are verified without this flag, too.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    transport = httpx2.AsyncHTTPTransport(verify=context, proxy=_proxy(config.cluster.server))
    return AsyncClient(config, transport=transport)


def _proxy(server: str) -> str | None:
    """Return the proxy that the environment sets; httpx ignores it if it is given a transport."""
    url, proxies = httpx2.URL(server), urllib.request.getproxies()
    proxy = proxies.get(url.scheme) or proxies.get("all")
    if not proxy or any(map(urllib.request.proxy_bypass, (url.host, url.netloc.decode()))):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"
