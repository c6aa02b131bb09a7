"""Validation of advertised addresses. The tests connect to none of them."""

from __future__ import annotations

import pytest

from conveyor_registry.model.addresses import check_address

GOOD = (
    "127.0.0.1:9091",
    "localhost:9091",
    "[::1]:9091",
    "10.42.0.7:9091",
    "100.64.3.4:9091",
    "172.17.0.2:50051",
    "240.10.0.7:9091",
    "metadata.shop.svc:9091",
    "[fd12:3456::7]:9091",
    "sidecar-1.shop.svc.cluster.local:9091",
    "node_7:22",
    "10-42-0-7.shop.pod.cluster.local.:9091",
)
BAD = {
    "unix:/run/docker.sock": "not host:port",
    "unix:50051": "a resolver scheme",
    "unix-abstract:80": "a resolver scheme",
    "xds:443": "a resolver scheme",
    "DNS:53": "a resolver scheme",
    "vsock:2": "a resolver scheme",
    "xds:///service": "not host:port",
    "http://h:1": "not host:port",
    "169.254.169.254:80": "link-local",
    "[fe80::1]:80": "link-local",
    "[fd00:ec2::254]:80": "metadata service",
    "100.100.100.200:80": "metadata service",
    "Metadata.Google.internal.:80": "metadata service",
    "metadata:50051": "such as metadata.default.svc",
    "2130706433:80": "four decimal numbers",
    "0x7f000001:80": "four decimal numbers",
    "0x7f.1:80": "four decimal numbers",
    "127.1:80": "four decimal numbers",
    "0177.0.0.1:80": "four decimal numbers",
    "10.0.0.256:80": "four decimal numbers",
    "[::ffff:127.0.0.1]:80": "embeds an IPv4 address",
    "[::ffff:a9fe:a9fe]:80": "embeds an IPv4 address",
    "0.0.0.0:80": "does not identify a single host",
    "[::]:80": "does not identify a single host",
    "224.0.0.1:80": "does not identify a single host",
    "255.255.255.255:80": "does not identify a single host",
    "user@host:80": "not host:port",
    "host:80\r\nx: y": "not host:port",
    "host\x1b[2J:80": "not host:port",
    "[fe80::1%eth0]:80": "not host:port",
    "１０.0.0.1:80": "not host:port",
    "host:0": "a port other than 0",
    "host:65536": "not host:port",
    "": "not host:port",
}


@pytest.mark.parametrize("address", GOOD)
def test_loopback_pods_and_names_stay_possible(address: str) -> None:
    """Loopback, pod and DNS addresses are valid, including the 240.0.0.0/4 of large clusters."""
    check_address(address)
    check_address(address, beside=True)


@pytest.mark.parametrize("address", BAD)
def test_what_leads_elsewhere_is_refused(address: str) -> None:
    with pytest.raises(ValueError, match=BAD[address]):
        check_address(address)


def test_a_socket_is_for_the_sidecar_beside_it() -> None:
    check_address("unix:/run/services/orders.sock", beside=True)
    for path in ("unix:/run/../etc/x", "unix:///run/x", "unix:/a\n"):
        with pytest.raises(ValueError, match="not a valid socket path"):
            check_address(path, beside=True)
    with pytest.raises(ValueError, match="not host:port"):
        check_address("unix:relative", beside=True)
