"""Watches spread across the routers, and move only when necessary."""

from collections import Counter

from conveyor_grpc.watched_router import AVOID_MAX_S, AVOID_MIN_S, WatchedRouter

ROUTERS = ["router-1:50051", "router-2:50051", "router-3:50051"]


def watches(clients: list[WatchedRouter], routers: list[str], now_s: float) -> list[str]:
    return [client.choose(routers, now_s) for client in clients]


def test_watches_are_spread_whatever_the_order_of_the_list() -> None:
    """Each client has a stable choice, and each router gets its share."""
    clients = [WatchedRouter(number) for number in range(3_000)]
    first = watches(clients, ROUTERS, 0.0)
    assert first == watches(clients, ROUTERS[::-1], 1.0)
    assert all(900 < count < 1_100 for count in Counter(first).values())


def test_when_a_router_goes_only_its_clients_move() -> None:
    """They spread across the remaining routers."""
    clients = [WatchedRouter(number) for number in range(3_000)]
    before = watches(clients, ROUTERS, 0.0)
    after = watches(clients, ROUTERS[1:], 1.0)
    moved = [new for old, new in zip(before, after, strict=True) if old != new]
    assert len(moved) == before.count(ROUTERS[0])
    assert all(400 < count < 600 for count in Counter(moved).values())


def test_a_router_that_joins_gets_its_clients_bit_by_bit() -> None:
    """Only clients that prefer it move, and not all at once."""
    clients = [WatchedRouter(number) for number in range(3_000)]
    before = watches(clients, ROUTERS[1:], 0.0)
    shares = [
        watches(clients, ROUTERS, now_s).count(ROUTERS[0]) for now_s in (0.1, AVOID_MAX_S / 2, 41.0)
    ]
    assert shares[0] < 50
    assert 350 < shares[1] < 650
    assert 900 < shares[2] < 1_100
    after = watches(clients, ROUTERS, 41.0)
    assert all(new in (old, ROUTERS[0]) for old, new in zip(before, after, strict=True))


def test_a_router_that_failed_is_avoided_for_a_while() -> None:
    """The next best router is used meanwhile or, if all have failed, the first that failed."""
    client = WatchedRouter(1)
    first = client.choose(ROUTERS, 0.0)
    client.avoid(first, 0.0)
    second = client.choose(ROUTERS, AVOID_MIN_S - 1)
    assert second != first
    assert client.choose(ROUTERS, AVOID_MAX_S + 1) == first
    for address in ROUTERS:
        client.avoid(address, 100.0)
    assert client.choose(ROUTERS, 101.0) in ROUTERS
    assert client.choose(ROUTERS[:1], 101.0) == ROUTERS[0]
