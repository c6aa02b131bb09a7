"""The traps of Redis streams, against a real server."""

import pytest
from harness.servers.certificates import self_signed
from harness.servers.redis import redis_server

from conveyor_cli.processes import free_ports
from conveyor_connectors.redis.sink import RedisSink
from conveyor_connectors.redis.source import RedisSource
from conveyor_connectors.testing import Stopped, Waiting
from conveyor_sdk import Record
from conveyor_sdk.positions.log_offsets import time_position

pytestmark = [pytest.mark.long, pytest.mark.servers]


@pytest.fixture
def config(redis, name):
    return redis.login | {"stream": name}


@pytest.fixture
def add(redis, name):
    return lambda *numbers: [redis.client.xadd(name, {"n": n}, f"{n}000-0") for n in numbers]


@pytest.fixture
def read(sidecar, config):
    def read(resume=None, **more):
        return sidecar.start(RedisSource, config | {"watch": "false"} | more).open(resume).read()

    return read


def numbers(result):
    return [int(row["n"]) for row in result.rows]


def test_only_trimming_of_unread_entries_stops_the_source(redis, name, add, read, caplog):
    add(1, 2)
    position = read().positions
    add(3, 4)
    redis.client.xtrim(name, 2, approximate=False)
    assert numbers(read(position)) == [3, 4]
    redis.client.xtrim(name, 1, approximate=False)
    with pytest.raises(Stopped, match=r"trimmed, and up to 1 unread .* 2000-1 .*conveyor seek"):
        read(position)
    assert numbers(read(position, trimmed="skip")) == numbers(read()) == [4]
    assert "it has trimmed: skip" in caplog.text
    assert redis.client.xinfo_groups(name) == []


def test_trimming_overtakes_a_running_source(redis, name, add, sidecar, config):
    add(1)
    reader = sidecar.start(RedisSource, config).open()
    reader.read(1)
    redis.client.xadd(name, {"n": 2}, maxlen=0, approximate=False)
    with pytest.raises(Stopped, match="trimmed"):
        reader.read(2)


@pytest.mark.parametrize("later", [(), (1,), (7, 8, 9)])
def test_a_deleted_key_stops_the_source(redis, name, add, read, later):
    add(2, 3)
    position = read().positions
    redis.client.delete(name)
    add(*later)
    with pytest.raises(Stopped, match="recreated"):
        read(position)


def test_deleted_entries_are_logged(redis, name, add, read, caplog):
    redis.client.xdel(name, *add(1, 2, 3, 4)[1::2])
    assert numbers(read()) == [1, 3]
    assert "XDEL removed unread entries" in caplog.text


@pytest.mark.parametrize("entry_id", [f"1000-{2**20}", f"{2**60}-0"])
def test_an_id_without_an_offset_stops_the_source(redis, name, add, read, entry_id):
    add(1)
    redis.client.xadd(name, {"n": 2}, entry_id)
    with pytest.raises(Stopped, match=f"{entry_id} .* not supported"):
        read()


def test_start_and_seek(add, read):
    add(1, 2, 3)
    assert numbers(read(start="1970-01-01T00:00:01.5Z")) == [2, 3]
    assert numbers(read({"0": time_position(3000)})) == [3]
    latest = read(start="latest")
    add(4)
    assert (latest.rows, numbers(read(latest.positions, start="latest"))) == ([], [4])


def test_latest_reads_a_later_stream_from_its_beginning(add, read, sidecar, config):
    reader = sidecar.start(RedisSource, config | {"start": "latest"}).open()
    with pytest.raises(Waiting, match="does not exist"):
        reader.read(1)
    add(1, 2)
    assert numbers(read(reader.result.positions, start="latest")) == [1, 2]


def test_malformed_entries_are_dead_letters(redis, name, read):
    for fields in (["a", b"\xff", "h", "1"], ["a", 1, "a", 2], ["b", 1]):
        redis.client.execute_command("XADD", name, "5-*", *fields)
    flat, raw = read(), read(field="a", format="raw", metadata="true")
    assert (flat.rows, raw.rows) == ([{"b": "1"}], [b"\xff"])
    assert f"entry 5-0 of {name} is not UTF-8" in flat.dead_letters[0].reason
    assert flat.dead_letters[1].payload == b'["YQ==","MQ==","YQ==","Mg=="]'
    assert "has no field 'a'" in raw.dead_letters[1].reason
    assert raw.records[0].headers == {"h": "1", "conveyor-redis-id": "5-0"}
    assert raw.records[0].event_time.ToMilliseconds() == 5


def test_the_sink_keeps_every_digit(redis, name, sidecar, config):
    row = b'{"s":"\\u00e9","d":0.10000000000000000001,"o":{"a":[1]},"null":null}'
    result = sidecar.start(RedisSink, config).write([b"[1]", row, b"{}"])
    assert [one.payload for one in result.dead_letters] == [b"[1]", b"{}"]
    ((_, entry),) = redis.client.xrange(name)
    assert entry == {b"s": "é".encode(), b"d": b"0.10000000000000000001", b"o": b'{"a":[1]}'}


def test_the_sink_trims_and_writes_headers(redis, name, sidecar, config):
    stage = sidecar.start(RedisSink, config | {"field": "data", "maxLength": "10"})
    stage.write([Record(b"1", headers={"h": "x"})] * 250)
    entries = [one for _, one in redis.client.xrange(name)]
    assert entries == [{b"data": b"1", b"h": b"x"}] * 50


def test_records_wait_for_memory_privileges_and_the_right_type(sidecar):
    with redis_server("--appendonly", "no") as server:
        config = server.login | {"stream": "s", "username": "app", "password": "secret"}
        run, stage = server.client.execute_command, sidecar.start(RedisSink, config)
        run("ACL SETUSER app on >secret ~s +multi +exec +discard +xadd +xlen +info")
        for fault, reason, fix in (
            ("CONFIG SET maxmemory 1", "raise maxmemory", "CONFIG SET maxmemory 0"),
            ("ACL SETUSER app -xadd", "ACL SETUSER", "ACL SETUSER app +xadd"),
            ("SET s text", "wrong kind of value", "DEL s"),
        ):
            run(fault)
            assert reason in sidecar.check(RedisSink, config)[0].message
            with pytest.raises(Waiting, match=reason):
                stage.write([{"n": 1}])
            run(fix)
        assert [one.status for one in sidecar.check(RedisSink, config)] == ["ok", "warning"]
        stage.write([{"n": 1}])
        run("ACL SETUSER app -@all +multi +exec +xinfo|stream +xrange +xread")
        assert sidecar.check(RedisSource, config)[0].message == "entries: 1"


def test_mutual_tls(sidecar, tmp_path):
    (certificate, key), (port,) = self_signed(tmp_path), free_ports(1)
    files = (
        "--tls-cert-file",
        certificate,
        "--tls-ca-cert-file",
        certificate,
        "--tls-key-file",
        key,
    )
    with redis_server("--tls-port", str(port), *files) as server:
        config = server.login | {"url": f"rediss://localhost:{port}/3", "stream": "s"}
        assert "certificate verify failed" in sidecar.check(RedisSink, config)[0].message
        config["ca"] = certificate.read_text()
        assert sidecar.check(RedisSink, config)[0].status == "error"
        config |= {"certificate": config["ca"], "privateKey": key.read_text()}
        sidecar.start(RedisSink, config).write([{"n": 1}])
        assert numbers(sidecar.start(RedisSource, config).open().read(1)) == [1]
        assert list(server.client.info("keyspace")) == ["db3"]
