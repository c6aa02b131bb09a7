import pytest

from conveyor_registry.model import is_loopback, is_name, nearest, split_endpoint


@pytest.mark.parametrize("name", ["a", "0", "drop-cancelled", "a" * 63])
def test_names(name: str) -> None:
    """DNS labels are valid names."""
    assert is_name(name)


@pytest.mark.parametrize("name", ["", "A", "-a", "a-", "a_b", "a.b", "a" * 64, "ä", "a\n"])
def test_what_is_no_name(name: str) -> None:
    """Strings that are not DNS labels are invalid, including one with a trailing newline."""
    assert not is_name(name)


@pytest.mark.parametrize(
    ("word", "found"),
    [
        ("enrch", "enrich"),
        ("ENRICH", "enrich"),
        ("dead_letters", "deadLetters"),
        ("xyzzy", None),
    ],
)
def test_nearest_finds_what_was_meant(word: str, found: str | None) -> None:
    """Suggestions ignore case and separators, and dissimilar words yield none."""
    assert nearest(word, ["enrich", "deadLetters", "stages"]) == found


def test_nearest_of_nothing_is_nothing() -> None:
    assert nearest("a", []) is None


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("127.0.0.1:0", "127.0.0.1", 0),
        ("[::1]:50051", "::1", 50051),
        ("a.b-c:65535", "a.b-c", 65535),
    ],
)
def test_endpoints_are_split(text: str, host: str, port: int) -> None:
    """An endpoint splits into host and port, without the brackets of an IPv6 address."""
    assert split_endpoint(text) == (host, port)


@pytest.mark.parametrize(
    "text", ["", "host", ":1", "host:", "host:65536", "::1:1", "a b:1", "h:1\n"]
)
def test_what_is_no_endpoint(text: str) -> None:
    """A string that is not `host:port` is rejected."""
    with pytest.raises(ValueError, match="host:port"):
        split_endpoint(text)


@pytest.mark.parametrize(
    ("address", "local"),
    [
        ("localhost:0", True),
        ("127.9.9.9:1", True),
        ("[::1]:1", True),
        ("0.0.0.0:1", False),
        ("10.0.0.1:1", False),
        ("localhost.example:1", False),
    ],
)
def test_loopback_is_for_this_machine_alone(address: str, local: bool) -> None:
    assert is_loopback(address) is local
