"""The compatibility check detects breaking changes in small sample packages."""

from __future__ import annotations

from pathlib import Path

import pytest
from compatibility import api, offered, outputs, surface
from compatibility.breaks import Break, excepted, without_exceptions
from compatibility.stubs import stub
from compatibility.texts import Package

BEFORE = {
    "__init__.py": """
        from conveyor_shop.orders import Order, Terms, ask, buy
        __all__ = ["Order", "Terms", "ask", "buy"]
    """,
    "orders.py": """
        PATIENCE_S = 5.0
        class Order(ValueError):
            def __init__(self, what, *, count=1): ...
            def price(self, currency="EUR"): ...
        def buy(order, shop="here", patience=PATIENCE_S): ...
        async def ask(order): ...
        class Terms(BaseModel):
            days: int = Field(default=30, ge=1)
            place: str = "here"
    """,
}


def checkout(root: Path, files: dict[str, str]) -> Path:
    """Write a checkout with one package."""
    source = root / "packages" / "conveyor-shop" / "src" / "conveyor_shop"
    source.mkdir(parents=True)
    for name, text in files.items():
        lines = text.strip("\n").splitlines()
        (source / name).write_text("\n".join(line[8:] for line in lines) + "\n")
    return root


def found(tmp_path: Path, *changes: tuple[str, str]) -> list[Break]:
    """Return the breaks caused by replacing text in `orders.py`."""
    old = offered.load(checkout(tmp_path / "old", BEFORE))
    (tmp_path / "api").mkdir()
    names = offered.offered(tmp_path / "old", old)
    assert names == {"conveyor_shop": ["Order", "Terms", "ask", "buy"]}
    (tmp_path / "api" / "conveyor_shop.pyi").write_text(
        stub(old["conveyor_shop"], names["conveyor_shop"])
    )
    after = dict(BEFORE)
    for before, now in changes:
        assert before in after["orders.py"]
        after["orders.py"] = after["orders.py"].replace(before, now)
    return [*api.changed(tmp_path / "api", offered.load(checkout(tmp_path / "new", after)))]


@pytest.mark.parametrize(
    ("before", "now", "what"),
    [
        ('buy(order, shop="here", ', "buy(order, ", "conveyor_shop.buy(shop)"),
        ("(order, shop", "(order, coupon, shop", "conveyor_shop.buy(coupon)"),
        ("what, *, count=1", "what, *, count", "conveyor_shop.Order.__init__(count)"),
        ("def price", "def cost", "conveyor_shop.Order.price"),
        ("PATIENCE_S = 5.0", "PATIENCE_S = 6.0", "conveyor_shop.buy(patience)"),
        ("async def ask", "def ask", "conveyor_shop.ask"),
        ("(ValueError)", "(Exception)", "conveyor_shop.Order(ValueError)"),
        ("default=30, ", "", "conveyor_shop.Terms.__init__(days)"),
        ('place: str = "here"', "place: str", "conveyor_shop.Terms.__init__(place)"),
    ],
)
def test_a_changed_signature_is_a_break(tmp_path: Path, before: str, now: str, what: str) -> None:
    assert what in [one.what for one in found(tmp_path, (before, now))]


def test_what_callers_do_not_notice_is_none(tmp_path: Path) -> None:
    renamed = ("class Order(ValueError)", "class Purchase(ValueError)")
    alias = ("def buy", "Order = Purchase\n        def buy")
    default = ("patience=PATIENCE_S", "patience=5.0, coupon=None")
    assert not found(tmp_path, renamed, alias, default)


def test_a_name_that_moved_says_which_import_brings_it_back(tmp_path: Path) -> None:
    old = offered.load(checkout(tmp_path / "old", BEFORE))
    (tmp_path / "conveyor_shop.pyi").write_text(stub(old["conveyor_shop"], ["buy"]))
    moved = {**BEFORE, "__init__.py": "        from conveyor_shop.orders import Order\n"}
    (gone,) = api.changed(tmp_path, offered.load(checkout(tmp_path / "new", moved)))
    assert (gone.what, gone.remedy) == (
        "conveyor_shop.buy",
        "add to conveyor_shop: from conveyor_shop.orders import buy as buy",
    )


def test_pages_and_examples_offer_what_they_import_and_name(tmp_path: Path) -> None:
    """Naming a module makes its API public, unless only a changelog names it."""
    root = checkout(tmp_path, {**BEFORE, "inner.py": "        def turn(): ...\n"})
    (root / "README.md").write_text("```python\nfrom conveyor_shop.orders import buy\n```\n")
    assert offered.offered(root, offered.load(root))["conveyor_shop.orders"] == ["buy"]
    (root / "README.md").write_text("All of it is in `conveyor_shop.orders`.\n")
    (root / "CHANGELOG.md").write_text("`conveyor_shop.inner` is new.\n")
    names = offered.offered(root, offered.load(root))
    assert names["conveyor_shop.orders"] == ["Order", "Terms", "ask", "buy"]
    assert "conveyor_shop.inner" not in names


def test_the_source_says_what_programs_match(tmp_path: Path) -> None:
    text = """
        import os
        PLACE = "SHOP_ADDRESS"
        EXIT_SHUT = 4
        OPENED = ("E1001", 20, "opened")
        METRICS = {"raft.orders": 1}
        class ExitCode: DONE = 0
        class ShopError(Exception): exit_code = 3
        def serve(parser, counters):
            counters["orders"] += 1
            parser.add_argument("--fast", "-f")
            return os.environ.get(PLACE), os.environ["SHOP_PORT"], "SHOP_OTHER"
    """
    source = checkout(tmp_path, {"main.py": text}) / "packages/conveyor-shop/src/conveyor_shop"
    package = Package(source)
    assert sorted(package.exit_codes()) == [
        "conveyor_shop DONE 0",
        "conveyor_shop EXIT_SHUT 4",
        "conveyor_shop ShopError 3",
    ]
    assert [*package.events()] == ["E1001 opened"]
    assert [*package.metrics()] == ["raft.orders"]
    assert [*package.statistics()] == ["orders"]
    assert sorted(package.variables()) == ["conveyor_shop SHOP_ADDRESS", "conveyor_shop SHOP_PORT"]
    assert sorted(package.flags()) == ["conveyor_shop.main --fast", "conveyor_shop.main -f"]


def test_a_flag_that_is_gone_or_has_to_be_given_is_a_break() -> None:
    old = {"flags": ["buy --fast", "buy --to"], "keys": ["shop.name"], "needs": []}
    new = {
        "flags": ["buy --to", "buy --at"],
        "keys": ["shop.name"],
        "needs": ["buy --to", "buy --at"],
    }
    assert [(one.what, one.how) for one in surface.lost(old, new)] == [
        ("buy --fast", "is gone from the flags"),
        ("buy --to", "has become required"),
    ]


def test_a_renamed_metric_is_a_break_unless_it_was_only_not_counted_yet() -> None:
    old = {"pages": ["/metrics"], "outputs": ["a: .b", "a: .b.c"]}
    new = {"pages": ["/metrics"], "outputs": ["a: .b"], "metrics": ["conveyor_orders"]}
    old["metrics"] = ["conveyor_purchases", "conveyor_raft_campaigns_total"]
    assert [one.what for one in outputs.lost(old, new, ["campaigns"])] == ["conveyor_purchases"]
    new["outputs"] = ["a: .d"]
    assert "a: .b" in [one.what for one in outputs.lost(old, new, ["campaigns"])]


def test_an_exception_has_a_reason_and_is_needed(tmp_path: Path) -> None:
    file = tmp_path / "exceptions.toml"
    file.write_text('[source]\n"buy --fast" = "it was slow"\n"buy --old" = "it was new"\n')
    breaks = [Break("buy --fast", "is gone"), Break("buy --to", "is gone")]
    left = without_exceptions(breaks, excepted(file, "source"))
    assert [one.what for one in left] == ["buy --to", "buy --old"]
    file.write_text('[source]\n"buy --fast" = " "\n')
    with pytest.raises(ValueError, match="say why 'buy --fast' is an exception"):
        excepted(file, "source")
