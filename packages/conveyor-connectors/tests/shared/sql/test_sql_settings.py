import pytest
from pydantic import ValidationError

from conveyor_connectors.mysql.sink import MysqlSink
from conveyor_connectors.postgres.sink import PostgresSink

URL = "postgresql://app@db/shop"


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"url": "postgresql://app:hunter2@db/shop"}, "remove the password"),
        ({"url": f"{URL}?password=hunter2"}, "remove the password"),
        ({"url": f"{URL}?host=other"}, "only the options"),
        ({"url": f"{URL}?sslrootcert=ca.pem"}, "only the options"),
        ({"url": f"{URL}?sslmode=yes"}, "sslmode must be one of"),
        ({"url": "postgresql://app@%2Ftmp/shop"}, "write the URL like"),
        ({"url": "postgresql://app@a,b/shop"}, "write the URL like"),
        ({"url": "host=db password=hunter2"}, "write the URL like"),
        ({"mode": "upsert"}, "needs key"),
        ({"deletes": "soft"}, "need mode: changes"),
        ({"mode": "changes", "table": "{name}"}, "only placeholders"),
        ({"mode": "changes", "tables": {"orders": "sales"}}, "with its schema"),
        ({"table": "a.b.c"}, "as in SQL"),
        ({"table": "t" * 64}, "at most 63 bytes"),
        ({"types": {"a": "int; DROP TABLE t"}}, "unknown type"),
    ],
)
def test_a_mistake_is_explained_without_the_password(config, message):
    with pytest.raises(ValidationError, match=message) as caught:
        PostgresSink.model_validate({"url": URL, "table": "t", **config})
    assert "hunter2" not in str(caught.value)


def test_mysql_takes_no_option_that_reads_files():
    with pytest.raises(ValidationError, match="only the options sslmode"):
        MysqlSink.model_validate({"url": "mysql://app@db/shop?local_infile=1", "table": "t"})
