"""NKey and JWT authentication, against a real server."""

import base64
import json

import pytest
from harness.servers.nats import nats_server

from conveyor_connectors.nats.source import NatsSource

nkeys = pytest.importorskip("nkeys")
pytestmark = [pytest.mark.long, pytest.mark.servers]


def login_result(sidecar, server, **config):
    config = {"url": server.login["url"], "stream": "s"} | config
    return sidecar.check(NatsSource, config)[0].message


def new_key(prefix, number):
    return nkeys.from_seed(nkeys.encode_seed(bytes([number]) * 32, prefix))


def jwt(issuer, subject, **claims):
    def encoded(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    body = {
        "iss": issuer.public_key.decode(),
        "sub": subject.public_key.decode(),
        "nats": {"version": 2, **claims},
    }
    parts = {"typ": "JWT", "alg": "ed25519-nkey"}, body
    signed = b".".join(encoded(json.dumps(part).encode()) for part in parts)
    return (signed + b"." + encoded(issuer.sign(signed))).decode()


def test_an_nkey_seed(sidecar):
    user = new_key(nkeys.PREFIX_BYTE_USER, 1)
    with nats_server(f"authorization {{users: [{{nkey: {user.public_key.decode()}}}]}}") as server:
        assert "has no stream" in login_result(sidecar, server, credentials=user.seed.decode())
        assert "no NKey seed" in login_result(sidecar, server, credentials="-----BEGIN")


def test_a_creds_file(sidecar):
    operator, user = new_key(nkeys.PREFIX_BYTE_OPERATOR, 1), new_key(nkeys.PREFIX_BYTE_USER, 2)
    system, account = (new_key(nkeys.PREFIX_BYTE_ACCOUNT, n) for n in (3, 4))
    limits = dict.fromkeys(("subs", "data", "payload", "conn"), -1)
    accounts = {
        one.public_key.decode(): jwt(operator, one, type="account", limits=limits | more)
        for one, more in ((system, {}), (account, {"disk_storage": -1}))
    }
    configuration = (
        f"operator: {jwt(operator, operator, type='operator')}\nresolver: MEMORY\n"
        f"system_account: {system.public_key.decode()}\nresolver_preload: {json.dumps(accounts)}"
    )
    credentials = (
        f"-----BEGIN NATS USER JWT-----\n{jwt(account, user, type='user', **limits)}\n"
        f"------END NATS USER JWT------\n\n-----BEGIN USER NKEY SEED-----\n{user.seed.decode()}\n"
        "------END USER NKEY SEED------\n"
    )
    with nats_server(configuration) as server:
        assert "has no stream" in login_result(sidecar, server, credentials=credentials)
