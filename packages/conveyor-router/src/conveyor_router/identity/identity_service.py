"""The `IdentityService`, which issues and revokes certificates and manages join tokens.

`conveyor_grpc.identity.access` decides who may call each method. This module ensures that no caller
gains more privileges than it has: a sidecar renews only its own certificates, and a namespace's
operator creates tokens only for that namespace's sidecars and users.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
import uuid
from collections.abc import Sequence
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from conveyor_config.settings import RouterSecuritySection
from conveyor_grpc.convert.services import timestamp
from conveyor_grpc.errors import (
    DeniedError,
    InvalidRequestError,
    NotFoundError,
    NotReadyError,
    RefusedError,
    UnauthenticatedError,
)
from conveyor_grpc.identity.authority import LIFETIME_S, SKEW_S, key_in
from conveyor_grpc.identity.callers import caller
from conveyor_grpc.identity.join_tokens import anchor_pem
from conveyor_grpc.identity.pods import POD_TOKEN
from conveyor_grpc.identity.principals import WORKERS_MAX, Principal, Role, sidecar_of_pod
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import identity_pb2 as wire
from conveyor_grpc.wire.identity_pb2_grpc import IdentityServiceServicer as _Servicer
from conveyor_raft.errors import CommandRejected, RaftError
from conveyor_raft.router import JoinTokenRecord, RouterCommand, RouterState, ServiceHealth
from conveyor_raft.router.commands import (
    CreateJoinToken,
    DeleteJoinToken,
    DeregisterSidecar,
    RevokeIdentity,
)
from conveyor_raft.transport.certificates import PeerCertificate
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.access_list import Access, access_list, namesakes, nothing_to_revoke
from conveyor_router.identity.known_certificates import KnownCertificates
from conveyor_router.identity.own_identity import OwnIdentity
from conveyor_router.identity.removed_routers import (
    readmission,
    revocation,
    revocations,
    revoked_routers,
)
from conveyor_router.identity.token_review import ReviewUnavailable, TokenRefused, review

TOKEN_LIFETIME_S, TOKEN_LIFETIME_MAX_S = 3_600.0, 365 * 86_400.0
FOREIGN_LIFETIME_S = 10 * 365 * 86_400.0
"""The assumed lifetime of externally issued certificates."""
CATCH_UP_S = 1.0
"""The timeout of an attempt to catch up with the leader, and the pause before the next."""


@dataclass(frozen=True, slots=True)
class _Certified:
    certificate: bytes
    authorities: bytes


class IdentityServicer(_Servicer):
    """Serves `IdentityService`. The leader manages tokens, and any router renews certificates."""

    def __init__(
        self, plane: ControlPlane, own: OwnIdentity, security: RouterSecuritySection
    ) -> None:
        self._plane = plane
        self._own = own
        self._security = security
        self._caught_up = False
        self.certificates = KnownCertificates(plane)

    async def run(self) -> None:
        """Catch up, so that renewals work in a later leader outage; then record certificates."""
        while not await self._catch_up():  # noqa: ASYNC110 - each call is another attempt
            await asyncio.sleep(CATCH_UP_S)
        await self.certificates.run()

    async def Join(self, request: wire.JoinRequest, context: Context) -> wire.JoinResponse:  # noqa: N802
        """Issue a certificate to the holder of a join token."""
        self._plane.require_leading()
        key = _key_in(request.request)
        token_id, state = _required_caller().name, await self._plane.leader_state()
        if token_id == POD_TOKEN:
            principal = await self._of_pod(request)
            self._check_name(principal, state)
        else:
            record = state.join_tokens.get(token_id)
            if record is None:
                raise UnauthenticatedError(
                    "the join token has expired; create a new one with `conveyor token create`"
                )
            principal = _joining(record, request)
            _check_token_age(principal, record, state)
            self._check_name(principal, state)
            await self._use(record, key)
            if principal.role is Role.ROUTER and int(principal.name) in revoked_routers(state):
                await self._plane.propose(readmission(int(principal.name), "it joins by a token"))
        certified = self._certify(principal, key)
        response = wire.JoinResponse(
            certificate=certified.certificate,
            authorities=certified.authorities,
            router_addresses=self._plane.member_addresses(),
        )
        if principal.role is Role.ROUTER and self._own.authority is not None:
            response.authority_key = self._own.authority.key_pem
            response.raft_addresses.extend(one.raft_address for one in self._plane.node.members)
        return response

    async def Renew(self, request: wire.RenewRequest, context: Context) -> wire.RenewResponse:  # noqa: N802
        """Renew the caller's certificate, or issue one for a sidecar's worker process."""
        if not await self._catch_up():
            raise NotReadyError(
                "this router cannot renew certificates yet: it has not caught up with a leader "
                "since it started, so it cannot check revocations; retry, or call another router"
            )
        principal, state = _required_caller(), await self._plane.node.state()
        self._check_not_revoked(state, context)
        if request.worker:
            principal = _worker(principal, request.worker)
            record = state.sidecars.get(principal.name)
            if record is None or record.worker_of != _required_caller().name:
                self._check_name(principal, state)
        certified = self._certify(principal, _key_in(request.request))
        return wire.RenewResponse(
            certificate=certified.certificate, authorities=certified.authorities
        )

    async def CreateToken(  # noqa: N802
        self, request: wire.CreateTokenRequest, context: Context
    ) -> wire.CreateTokenResponse:
        """Register a join token."""
        state = await self._plane.leader_state()
        creator = _required_caller()
        lifetime_s = request.lifetime.ToTimedelta().total_seconds() or TOKEN_LIFETIME_S
        command = _creation(request, creator, lifetime_s)
        if command.token_id not in state.join_tokens:  # Otherwise the request is a retry.
            outdated = _expired(state, self._plane.wall_ms())
            await self._plane.propose(RouterCommand.Batch(commands=(*outdated, command)))
        return wire.CreateTokenResponse(router_addresses=self._plane.member_addresses())

    async def ListTokens(  # noqa: N802
        self, request: wire.ListTokensRequest, context: Context
    ) -> wire.ListTokensResponse:
        """List the valid tokens, limited to the caller's namespace if it has one."""
        state, now_ms = await self._plane.leader_state(), self._plane.wall_ms()
        namespace = _required_caller().namespace
        tokens = [
            wire.Token(
                token_id=one.token_id,
                role=one.role,
                namespace=one.namespace,
                uses_left=one.uses_left,
                expires=timestamp(one.expires_ms),
                created_by=one.created_by,
            )
            for one in state.join_tokens.values()
            if one.expires_ms > now_ms and namespace in {"", one.namespace}
        ]
        return wire.ListTokensResponse(tokens=tokens)

    async def DeleteToken(  # noqa: N802
        self, request: wire.DeleteTokenRequest, context: Context
    ) -> wire.DeleteTokenResponse:
        """Delete a join token."""
        deleter = _required_caller()
        known = (await self._plane.leader_state()).join_tokens.get(request.token_id)
        if known is None or deleter.namespace not in {"", known.namespace}:
            return wire.DeleteTokenResponse(existed=False)
        await self._plane.propose(
            RouterCommand.DeleteJoinToken(token_id=request.token_id, reason=f"deleted by {deleter}")
        )
        return wire.DeleteTokenResponse(existed=True)

    async def Revoke(  # noqa: N802
        self, request: wire.RevokeRequest, context: Context
    ) -> wire.RevokeResponse:
        """Revoke all current certificates of an identity. An unknown one requires `force`."""
        revoker, role = _required_caller(), _role(request.role)
        namespace = "" if role is Role.ROUTER else request.namespace or revoker.namespace
        principal = _principal(role, request.name, namespace)
        if revoker.namespace not in {"", principal.namespace}:
            raise DeniedError(f"{revoker} has no access to {principal}")
        state = await self._plane.leader_state()
        before = self._access(state, revoker.namespace)
        if not request.force and (why := nothing_to_revoke(principal, before)):
            raise NotFoundError(f"nothing was revoked: {why}")
        affected = [one for who, one in before.items() if principal.path in who.revoked_with]
        reason = f"by {revoker}{': ' if request.reason else ''}{request.reason}"[:1024]
        if role is Role.ROUTER:
            await self._revoke_router(principal, reason)
        else:
            await self._plane.propose(self._revocation(principal, affected, state, reason))
        after = self._access(await self._plane.node.state(), revoker.namespace)
        return wire.RevokeResponse(
            checked=True,
            revoked=[
                after[one.principal].message()
                for one in affected
                if one.revocation is None and one.principal in after
            ],
            already_revoked=principal in before and before[principal].revocation is not None,
            namesakes=[after[one].message() for one in namesakes(principal, after)],
        )

    async def ListAccess(  # noqa: N802
        self, request: wire.ListAccessRequest, context: Context
    ) -> wire.ListAccessResponse:
        """List who has access and who is revoked, within the caller's namespace if there is one."""
        state = await self._plane.leader_state()
        found = self._access(state, _required_caller().namespace or request.namespace)
        order = sorted(found, key=lambda one: (one.role, one.namespace, one.name))
        return wire.ListAccessResponse(identities=[found[one].message() for one in order])

    async def ReportCertificates(  # noqa: N802
        self, request: wire.ReportCertificatesRequest, context: Context
    ) -> wire.ReportCertificatesResponse:
        """Record the certificates that a follower has issued or seen."""
        self._plane.require_leading()
        self.certificates.note_reported(request.certificates)
        return wire.ReportCertificatesResponse()

    async def _catch_up(self) -> bool:
        """Return whether this router has applied everything committed before it started."""
        if not self._caught_up:
            with contextlib.suppress(RaftError):
                await self._plane.node.state(consistency="linearizable", timeout=CATCH_UP_S)
                self._caught_up = True
        return self._caught_up

    def _access(self, state: RouterState, namespace: str) -> dict[Principal, Access]:
        """Return the identities of one namespace, or all if it is empty."""
        members = [one.node_id for one in self._plane.node.members]
        found = access_list(state, self.certificates.valid(state), members, self._plane.wall_ms())
        return {who: one for who, one in found.items() if namespace in {"", who.namespace}}

    def _revocation(
        self, principal: Principal, affected: Sequence[Access], state: RouterState, reason: str
    ) -> RouterCommand:
        """Return the command that revokes a person or a sidecar until its certificates expire.

        A sidecar's revocation also outlasts the tokens that it could return with.
        """
        usual_ms = self._plane.wall_ms() + round(self._lifetime_s * 1000)
        tokens_ms = [
            one.expires_ms
            for one in state.join_tokens.values()
            if one.role == principal.role.value == Role.SIDECAR.value
            and one.namespace in {"", principal.namespace}
        ]
        until_ms = max([usual_ms, *tokens_ms, *(one.expires_ms for one in affected)])
        removals = [
            DeregisterSidecar(sidecar_id=who.name)
            for who in (one.principal for one in affected)
            if who.role is Role.SIDECAR
            and who.name in state.sidecars
            and state.sidecars[who.name].namespace == who.namespace
        ]
        revoke = RevokeIdentity(identity=principal.path, until_ms=until_ms, reason=reason)
        return RouterCommand.Batch(commands=(revoke, *removals))

    async def _revoke_router(self, router: Principal, reason: str) -> None:
        """Revoke a router that left without being removed, as after the loss of a majority."""
        node_id = int(router.name)
        if any(member.node_id == node_id for member in self._plane.node.members):
            raise RefusedError(
                f"{router} is a member of the cluster; `conveyor raft members --remove {node_id}` "
                "removes it and revokes its access"
            )
        await self._plane.propose(revocation(node_id, self._plane.wall_ms(), reason))

    def _check_not_revoked(self, state: RouterState, context: Context) -> None:
        """Check the caller against the stored revocations.

        A router serves calls before it has loaded these. A certificate that it renewed then would
        be newer than the revocation, and valid.
        """
        revoked = revocations(state, self._plane.node)
        if any(path in revoked for path in _required_caller().revoked_with):
            credentials = self._own.credentials
            credentials.revoke({path: before_ms / 1000 for path, before_ms in revoked.items()})
            try:
                credentials.caller(context.auth_context())
            except ValueError as error:
                raise UnauthenticatedError(str(error)) from None

    def _check_name(self, principal: Principal, state: RouterState) -> None:
        """Reject a first certificate for a just-revoked name, or for the name of a live sidecar.

        Otherwise any holder of a sidecar token could take over that sidecar's work. A sidecar that
        has lost its certificate must wait for its lease to expire. Sidecars in other namespaces do
        not conflict, and their existence must not be revealed.
        """
        if principal.role is not Role.ROUTER:
            _check_return(principal, state)
        record = state.sidecars.get(principal.name)
        if (
            principal.role is not Role.SIDECAR
            or record is None
            or record.namespace != principal.namespace
            or record.health is ServiceHealth.UNHEALTHY
        ):
            return
        silent_ms = self._plane.liveness.silent_ms(self._plane.now_ms(), sidecar_id=principal.name)
        if silent_ms is None or silent_ms < record.lease_ms:
            raise RefusedError(
                f"{principal} is already running; give each sidecar a unique SIDECAR_ID. If this "
                "sidecar has lost its certificate, it can get a new one "
                f"{record.lease_ms / 1000:.0f} seconds after its last heartbeat"
            )

    @property
    def _lifetime_s(self) -> float:
        """The maximum lifetime of this cluster's certificates."""
        return FOREIGN_LIFETIME_S if self._own.authority is None else LIFETIME_S

    async def _use(self, record: JoinTokenRecord, key: ec.EllipticCurvePublicKey) -> None:
        """Count a use of a token. Repeated uses with the same key count once."""
        form = serialization.PublicFormat.SubjectPublicKeyInfo
        digest = hashlib.sha256(key.public_bytes(serialization.Encoding.DER, form)).hexdigest()
        command = RouterCommand.UseJoinToken(token_id=record.token_id, used_for=digest)
        try:
            await self._plane.propose(command)
        except CommandRejected as refusal:
            raise UnauthenticatedError(
                f"{refusal.message}; create a new one with `conveyor token create`"
            ) from refusal

    async def _of_pod(self, request: wire.JoinRequest) -> Principal:
        """Return the principal for a service account token. A pod gets only its own sidecar ID."""
        if not self._security.kubernetes:
            raise UnauthenticatedError(
                "these routers do not accept service account tokens; see security.kubernetes"
            )
        try:
            account = await review(request.service_account_token)
        except TokenRefused as error:
            raise UnauthenticatedError(str(error)) from error
        except ReviewUnavailable as error:
            raise NotReadyError(str(error)) from error
        if f"{account.namespace}/{account.name}" in self._security.kubernetes_operators:
            return _principal(Role.OPERATOR, account.name, "")
        name = sidecar_of_pod(account.namespace, account.pod_name)
        if request.name != name:
            raise DeniedError(
                f"the token belongs to pod {account.namespace}/{account.pod_name}, whose sidecar "
                f"ID is {name}, not {request.name!r:.80}; set POD_NAME and NAMESPACE to the pod's "
                "own values, and do not set SIDECAR_ID"
            )
        return _principal(Role.SIDECAR, name, account.namespace)

    def _certify(self, principal: Principal, key: ec.EllipticCurvePublicKey) -> _Certified:
        own = self._own
        if own.authority is None:
            raise DeniedError(
                "this router cannot issue certificates because it has no CA key; set "
                "security.ca_key on all routers, or give each process its own certificate files "
                "and run sidecars with WORKERS=1"
            )
        domain = own.credentials.trust_domain
        certificate = own.authority.issue(principal, key, domain, time.time())
        issued = PeerCertificate.read(x509.load_pem_x509_certificates(certificate))
        self.certificates.note(principal, issued)
        return _Certified(certificate, own.credentials.newest().authorities_pem)


def _creation(
    request: wire.CreateTokenRequest, creator: Principal, lifetime_s: float
) -> CreateJoinToken:
    """Return the command that registers a token, after checking the creator's privileges."""
    role = _role(request.role)
    namespace = request.namespace or creator.namespace
    if creator.namespace and (role is Role.ROUTER or namespace != creator.namespace):
        raise DeniedError(
            f"{creator} may create tokens only for sidecars and users of that namespace"
        )
    if not 0 < lifetime_s <= TOKEN_LIFETIME_MAX_S:
        raise InvalidRequestError(
            "the lifetime of a join token must be between one second and one year"
        )
    try:
        anchor_pem(request.token_id, request.public_key, time.time())
        return CreateJoinToken(
            token_id=request.token_id or str(uuid.uuid4()),
            public_key=request.public_key,
            role=role.value,
            namespace=namespace,
            uses=request.uses or 1,
            expires_ms=round((time.time() + lifetime_s) * 1000),
            created_by=str(creator),
        )
    except ValueError as error:
        raise InvalidRequestError(f"the join token is not valid: {error}") from error


def _expired(state: RouterState, now_ms: int) -> list[DeleteJoinToken]:
    return [
        DeleteJoinToken(token_id=one.token_id, reason="it has expired")
        for one in state.join_tokens.values()
        if one.expires_ms <= now_ms
    ]


def _joining(record: JoinTokenRecord, request: wire.JoinRequest) -> Principal:
    """Return the principal that a token grants."""
    role = Role(record.role)
    namespace = record.namespace
    if role is Role.SIDECAR:
        namespace = namespace or request.namespace or "default"
        if request.namespace not in {"", namespace}:
            raise DeniedError(
                f"the join token is for sidecars of the namespace {namespace}, not"
                f" {request.namespace!r:.80}"
            )
    return _principal(role, request.name, namespace)


def _worker(sidecar: Principal, number: int) -> Principal:
    """Return the principal of a sidecar's worker process."""
    if sidecar.role is not Role.SIDECAR or not 2 <= number <= WORKERS_MAX:
        raise InvalidRequestError(
            f"{sidecar} cannot have worker {number}; only sidecars have workers, numbered from 2 "
            f"to {WORKERS_MAX}"
        )
    return _principal(Role.SIDECAR, f"{sidecar.name}-{number}", sidecar.namespace)


def _check_token_age(principal: Principal, token: JoinTokenRecord, state: RouterState) -> None:
    """Reject a token that predates a sidecar's revocation: sidecars retry theirs automatically."""
    if principal.role is Role.SIDECAR and any(
        path in state.revoked and token.created_ms <= state.revoked[path].issued_before_ms
        for path in principal.revoked_with
    ):
        raise RefusedError(
            f"{principal} was revoked after this join token was created; to let it join again,"
            " give it a new token (conveyor token create --sidecar)"
        )


def _check_return(principal: Principal, state: RouterState) -> None:
    """Reject a certificate that its backdating would place before a recent revocation."""
    revoked = [state.revoked[path] for path in principal.revoked_with if path in state.revoked]
    if not revoked:
        return
    wait_s = max(one.issued_before_ms for one in revoked) / 1000 + SKEW_S + 1 - time.time()
    if wait_s > 0:
        raise RefusedError(f"{principal} was revoked, and may join again in {wait_s:.0f} seconds")


def _principal(role: Role, name: str, namespace: str) -> Principal:
    try:
        return Principal(role, name, namespace)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from error


def _role(text: str) -> Role:
    offered = [role.value for role in Role if role is not Role.NEWCOMER]
    if text not in offered:
        raise InvalidRequestError(
            f"unknown role {text!r:.80}; expected one of {', '.join(offered)}"
        )
    return Role(text)


def _key_in(request: bytes) -> ec.EllipticCurvePublicKey:
    try:
        return key_in(request)
    except ValueError as error:
        raise InvalidRequestError(str(error)) from error


def _required_caller() -> Principal:
    found = caller()
    if found is None:
        raise UnauthenticatedError("this call requires a certificate or a join token")
    return found
