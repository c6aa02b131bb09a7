"""Each principal has exactly one URI form, and all other forms are invalid."""

import pytest

from conveyor_grpc.identity.principals import Principal, Role, principal_in

FORMS = {
    "/raft/node/3": Principal(Role.ROUTER, "3"),
    "/ns/shop/sidecar/pod-a": Principal(Role.SIDECAR, "pod-a", "shop"),
    "/operator/ann": Principal(Role.OPERATOR, "ann"),
    "/ns/shop/reader/Bob.B": Principal(Role.READER, "Bob.B", "shop"),
    "/join/0f0f": Principal(Role.NEWCOMER, "0f0f"),
}


@pytest.mark.parametrize(("path", "principal"), FORMS.items())
def test_a_principal_and_its_uri_are_one_to_one(path: str, principal: Principal) -> None:
    """The mapping also holds with the trust domain."""
    assert principal.path == path
    assert principal.uri("conveyor") == f"spiffe://conveyor{path}"
    assert principal_in((principal.uri("conveyor"),), "conveyor") == principal


@pytest.mark.parametrize(
    "uri",
    [
        "http://conveyor/operator/ann",
        "spiffe://conveyor/operator/../ann",
        "spiffe://conveyor/operator/%61nn",
        "spiffe://conveyor/operator/ann/",
        "spiffe://conveyor/operator/",
        "spiffe://CONVEYOR/operator/ann",
        "spiffe://ann@conveyor/operator/ann",
        "spiffe://conveyor:443/operator/ann",
        "spiffe://other/operator/ann",
        "spiffe://conveyor/sidecar/pod-a",
        "spiffe://conveyor/ns/shop/raft/node/3",
        "spiffe://conveyor/raft/node/03",
        "spiffe://conveyor/ns/Shop/sidecar/pod-a",
        "spiffe://conveyor/operator/" + "a" * 3_000,
        "spiffe://conveyor",
        "",
    ],
)
def test_what_has_another_form_is_nobody(uri: str) -> None:
    """URIs are not decoded, normalized or truncated."""
    with pytest.raises(ValueError, match="is not a valid identity in the trust domain conveyor"):
        principal_in((uri,), "conveyor")


def test_a_certificate_has_one_uri() -> None:
    """Two URIs would make the identity ambiguous."""
    uri = "spiffe://conveyor/operator/ann"
    for uris in ((), (uri, uri)):
        with pytest.raises(ValueError, match="must have exactly one"):
            principal_in(uris, "conveyor")


@pytest.mark.parametrize(
    ("role", "name", "namespace"),
    [
        (Role.SIDECAR, "a/b", "shop"),
        (Role.SIDECAR, "pod-a", ""),
        (Role.ROUTER, "one", ""),
        (Role.OPERATOR, "", ""),
        (Role.OPERATOR, "ann", "no such/place"),
    ],
)
def test_a_name_that_no_uri_could_have_is_refused(role: Role, name: str, namespace: str) -> None:
    """The name is validated when the principal is created, before anything is signed."""
    with pytest.raises(ValueError, match=r"is not a valid \w+ name"):
        Principal(role, name, namespace)


def test_who_may_have_vouched_for_somebody() -> None:
    """Only sidecars request certificates for workers, up to the worker limit."""
    pod = Principal(Role.SIDECAR, "pod-7-2", "shop")
    paths = [f"/ns/shop/sidecar/{name}" for name in ("pod-7-2", "pod-7", "pod")]
    assert list(pod.revoked_with) == paths
    for name in ("pod-1", "pod-65", "pod-02", "pod-100", "7", "a2"):
        assert len(list(Principal(Role.SIDECAR, name, "shop").revoked_with)) == 1
    assert len(list(Principal(Role.READER, "eve-2").revoked_with)) == 1
