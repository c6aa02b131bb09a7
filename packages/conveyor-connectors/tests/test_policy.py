"""The policy's decisions. No test here opens a connection."""

import pytest
from pydantic import ValidationError

from conveyor_connectors import Forbidden, Policy


def test_an_empty_policy_denies_everything(tmp_path):
    policy = Policy()
    assert not policy.offers("files")
    for attempt in (
        lambda: policy.readable(tmp_path),
        lambda: policy.writable(tmp_path),
        lambda: policy.check_objects("s3://shop/in"),
        lambda: policy.check_connect("db", 5432),
        lambda: policy.check_listen("127.0.0.1", 8080),
    ):
        with pytest.raises(Forbidden, match="policy does not allow"):
            attempt()


def test_paths_are_checked_after_links_are_resolved(tmp_path):
    inside, outside = tmp_path / "in", tmp_path / "inner"
    inside.mkdir()
    outside.mkdir()
    (inside / "link").symlink_to(outside)
    policy = Policy(read=(str(inside),))
    assert policy.readable(inside / "a" / ".." / "b.csv") == inside / "b.csv"
    for path in (outside, inside / ".." / "inner", inside / "link" / "b.csv", f"{inside}/a\0"):
        with pytest.raises(Forbidden):
            policy.readable(path)
    with pytest.raises(Forbidden, match="extend `write`"):
        policy.writable(inside / "b.csv")


@pytest.mark.parametrize(
    "url", ["s3://shop/incoming2", "s3://shop", "s3://shop2/incoming", "s3://shop/incoming/../x"]
)
def test_an_object_prefix_ends_at_a_slash(url):
    policy = Policy(read=("s3://shop/incoming",))
    policy.check_objects("s3://shop/incoming")
    policy.check_objects("s3://shop/incoming/2025/a.csv")
    with pytest.raises(Forbidden):
        policy.check_objects(url)


def test_a_wildcard_does_not_include_loopback_or_link_local_addresses():
    policy = Policy(connect=("*:*",))
    policy.check_connect("db.example.com", 5432)
    for host in (
        "localhost",
        "127.0.0.2",
        "[::1]",
        "::ffff:7f00:1",
        "fe80::1",
        "0.0.0.0",
        "0x7f.1",
    ):
        with pytest.raises(Forbidden, match="not connecting"):
            policy.check_connect(host, 5432)


def test_loopback_is_allowed_for_the_listed_port():
    policy = Policy(connect=("localhost:5432", "*.shop.svc:*"))
    assert "127.0.0.1" in policy.addresses("localhost", 5432)
    policy.check_connect("127.0.0.1", 5432)
    policy.check_connect("DB.shop.svc.", 1)
    with pytest.raises(Forbidden):
        policy.addresses("localhost", 5433)


def test_an_address_needs_a_port():
    with pytest.raises(ValidationError, match="'db' is not HOST:PORT"):
        Policy(connect=("db",))
