"""A stage's last error is reported only while it is recent."""

from conveyor_sidecar.routing.services.last_errors import NEWS_S, LastErrors


def test_an_old_failure_is_not_told_for_ever() -> None:
    """Only each stage's latest error is reported, and only for some minutes."""
    now = [0.0]
    errors = LastErrors(lambda: now[0])
    errors.note("default/p", "enrich", "connection refused")
    errors.note("default/p", "store", "disk full")
    now[0] = NEWS_S - 1
    errors.note("default/p", "store", "locked")
    assert errors.told() == {
        ("default/p", "enrich"): "connection refused",
        ("default/p", "store"): "locked",
    }
    now[0] = NEWS_S
    assert errors.told() == {("default/p", "store"): "locked"}
