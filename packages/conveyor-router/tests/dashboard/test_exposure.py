"""Which hosts and origins the dashboard accepts, and who may act, with and without a proxy."""

import pytest

from conveyor_router.dashboard.exposure import Exposure

DIRECT = Exposure(loopback_only=True)
PROXIED = Exposure(loopback_only=True, public_url="https://ops.example.com/conveyor/")


@pytest.mark.parametrize(
    ("host", "direct", "proxied"),
    [
        ("localhost:8080", True, True),
        ("[::1]:8080", True, True),
        ("ops.example.com", False, True),
        ("OPS.example.com:443", False, True),
        ("ops.example.com.other.example", False, False),
        ("other.ops.example.com", False, False),
        ("", False, False),
    ],
)
def test_only_the_configured_host_is_added(host, direct, proxied):
    assert (DIRECT.accepts_host(host), PROXIED.accepts_host(host)) == (direct, proxied)


@pytest.mark.parametrize(
    ("origin", "host", "accepted"),
    [
        ("https://ops.example.com", "ops.example.com", True),
        ("https://ops.example.com", "127.0.0.1:8080", True),
        ("http://localhost:8080", "localhost:8080", True),
        ("http://ops.example.com", "ops.example.com", False),
        ("https://ops.example.com:8443", "ops.example.com:8443", False),
        ("https://other.example", "ops.example.com", False),
        ("null", "ops.example.com", False),
        ("", "", False),
    ],
)
def test_the_public_origin_has_to_match_exactly(origin, host, accepted):
    assert PROXIED.accepts_origin(origin, host) is accepted


def test_the_origin_of_a_proxy_that_is_not_configured_is_foreign():
    assert not DIRECT.accepts_origin("https://ops.example.com", "127.0.0.1:8080")
    assert not DIRECT.accepts_origin("://", "127.0.0.1:8080")


def test_a_proxy_does_not_pass_on_the_rights_of_local_users_unless_it_authenticates():
    assert not DIRECT.anonymous_refusal
    assert "dashboard.proxy_authenticates" in PROXIED.anonymous_refusal
    assert not Exposure(True, PROXIED.public_url, proxy_authenticates=True).anonymous_refusal


def test_a_public_url_restricts_the_host_beyond_loopback_too():
    exposure = Exposure(False, PROXIED.public_url, proxy_authenticates=True)
    assert exposure.accepts_host("ops.example.com")
    assert not exposure.accepts_host("other.test:8080")
