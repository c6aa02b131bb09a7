import re
from importlib.metadata import metadata
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = sorted(path.parent.name for path in ROOT.glob("packages/*/pyproject.toml"))


@pytest.mark.parametrize("package", PACKAGES)
def test_links_of_a_published_description_lead_somewhere(package: str) -> None:
    """A package index shows only the README, so links into the repository become text."""
    description = str(metadata(package).get_payload() or metadata(package)["Description"])
    assert description.startswith(f"# {package}")
    assert re.findall(r"\]\((?!https?://|#)[^)]*\)", description) == []
