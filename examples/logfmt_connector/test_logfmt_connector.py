import json

import pytest
from logfmt_connector import LogfmtSource

from conveyor_connectors.testing import SourceConformance, Stopped, read_source


class TestLogfmt(SourceConformance):
    connector = LogfmtSource
    promises = ("paths",)

    def create(self, place):
        (place.directory / "app.log").touch()
        return {"path": place.directory / "app.log", "interval": "10ms"}

    def seed(self, place, rows):
        with place.config["path"].open("a") as log:
            for row in rows:
                value = "" if row["name"] is None else f"={json.dumps(row['name'])}"
                log.write(f"id={row['id']} name{value}\n")

    def seed_unreadable(self, place):
        with place.config["path"].open("a") as log:
            log.write('msg="no closing quote\n')

    def expire(self, place):
        place.config["path"].write_text("")


def test_a_replaced_file_stops_the_source(tmp_path):
    config = {"path": tmp_path / "app.log"}
    config["path"].write_text("level=info id=1\n")
    first = read_source(LogfmtSource, config, tmp_path, count=1)
    assert first.rows == [{"level": "info", "id": "1"}]

    config["path"].write_text("level=warn id=2\nlevel=info id=3\n")
    with pytest.raises(Stopped, match="truncated or replaced"):
        read_source(LogfmtSource, config, tmp_path, count=1, resume=first.positions)
