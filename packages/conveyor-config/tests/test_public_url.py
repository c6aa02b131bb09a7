"""The settings of a dashboard behind a reverse proxy."""

import pytest
from pydantic import ValidationError

from conveyor_config import RouterSettings


def dashboard(insecure=True, **settings):
    settings = {"listen_addr": "127.0.0.1:8080", **settings}
    return RouterSettings(node_id=1, insecure=insecure, dashboard=settings)


def test_plaintext_is_for_loopback_and_trusted_networks():
    for url in ("http://localhost/x", "http://[::1]:81", "http://[::1]", "https://ops.example.com"):
        dashboard(insecure=False, public_url=url)
    with pytest.raises(ValidationError, match="plaintext"):
        dashboard(insecure=False, public_url="http://ops.example.com")


@pytest.mark.parametrize(
    ("given", "url"),
    [
        ("https://OPS.example.com:443/conveyor", "https://ops.example.com/conveyor/"),
        ("http://ops.example.com:8000", "http://ops.example.com:8000/"),
        ("https://bücher.example/a/b/", "https://xn--bcher-kva.example/a/b/"),
        ("http://[::1]:81/x", "http://[::1]:81/x/"),
    ],
)
def test_the_url_is_normalized_as_browsers_do(given, url):
    assert dashboard(public_url=given).dashboard.public_url == url


@pytest.mark.parametrize(
    "given",
    [
        "ops.example.com",
        "/conveyor",
        "ftp://ops.example.com",
        "https://*.example.com",
        "https://ann@ops.example.com",
        "https://ops.example.com/?a=b",
        "https://ops.example.com/#/",
        "https://ops.example.com//other.example",
        "https://ops.example.com/{name}",
        "https://ops.example.com/static",
    ],
)
def test_anything_else_is_rejected(given):
    with pytest.raises(ValidationError, match="public_url"):
        dashboard(public_url=given)


def test_a_setting_without_effect_is_rejected():
    with pytest.raises(ValidationError, match=r"without dashboard\.public_url"):
        dashboard(proxy_authenticates=True)
    with pytest.raises(ValidationError, match=r"without dashboard\.listen_addr"):
        dashboard(listen_addr=None, public_url="https://ops.example.com")
