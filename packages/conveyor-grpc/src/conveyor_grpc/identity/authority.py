"""`Authority`: the key that makes the certificates of one cluster.

What for: nobody should have to make certificates by hand. The first router of a cluster makes an
authority; every router has it, so any of them can renew a certificate.

Rules kept: an authority signs for processes and people, never for another authority; keys made here
are P-256, which every release of gRPC speaks; a key leaves the process that made it only if that
process writes it down (requests carry public keys). Times are seconds of the wall clock.
"""

from __future__ import annotations

import contextlib
import datetime
from dataclasses import dataclass

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from conveyor_grpc.identity.principals import Principal

COMMON_NAME = "conveyor"
"""The subject of an authority. Join tokens have its public key alone, so the name must be known."""
LIFETIME_S = 72 * 3600.0
"""Of a certificate. It is renewed after a third, so it outlasts two days without any router."""
SKEW_S = 300.0
"""By so much clocks may differ: a new certificate is valid since then."""
_AUTHORITY_LIFETIME_S = 10 * 365 * 86_400.0
_CURVE = ec.SECP256R1()
_RSA_BITS_MIN = 2_048
_CONSTRAINTS = x509.BasicConstraints.oid


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate that others trust, and its key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def create(cls, now: float) -> Authority:
        """Make a new one; it is valid for ten years."""
        key = new_key()
        return cls(root_certificate(COMMON_NAME, key.public_key(), key, now), key)

    @classmethod
    def load(cls, certificate_pem: bytes, key_pem: bytes) -> Authority:
        """Read one that exists; raise `ValueError` with the reason if it cannot issue anything."""
        certificate = x509.load_pem_x509_certificates(certificate_pem)[0]
        key = load_key(key_pem)
        if certificate.public_key() != key.public_key():
            raise ValueError("the key does not belong to the first certificate")
        try:
            can_sign = certificate.extensions.get_extension_for_class(
                x509.BasicConstraints
            ).value.ca
        except x509.ExtensionNotFound:
            can_sign = False
        if not can_sign:
            raise ValueError("the certificate is not an authority's (basicConstraints CA)")
        return cls(certificate, key)

    @property
    def pem(self) -> bytes:
        """Its certificate, for those who trust it."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def expires_at(self) -> float:
        """When it ends, and with it all that it has issued."""
        return self.certificate.not_valid_after_utc.timestamp()

    @property
    def key_pem(self) -> bytes:
        """Its key: whoever has it can be anybody in the cluster."""
        return key_pem(self.key)

    def issue(
        self,
        principal: Principal,
        public_key: ec.EllipticCurvePublicKey,
        trust_domain: str,
        now: float,
        *,
        lifetime_s: float = LIFETIME_S,
    ) -> bytes:
        """Return a certificate for somebody, as PEM; raise `ValueError` if this has expired."""
        if now >= self.expires_at:
            raise ValueError(
                f"the authority has expired on {self.certificate.not_valid_after_utc:%Y-%m-%d}, if"
                " this machine's clock is right. Make another one (conveyor authority FOLDER), and"
                " restart all routers with it as security.ca and security.ca_key; sidecars and"
                " people need new tokens then"
            )
        names = [x509.DNSName(name) for name in principal.dns_names(trust_domain)]
        uri = x509.UniformResourceIdentifier(principal.uri(trust_domain))
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]
        ends = min(now + lifetime_s, self.expires_at)
        builder = (
            _builder(principal.name[:64], self.certificate.subject, public_key, now - SKEW_S, ends)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName([uri, *names]), critical=False)
        )
        with contextlib.suppress(x509.ExtensionNotFound):
            # Two authorities of one name, while one replaces the other, are told apart by this.
            own = self.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
            issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)
            builder = builder.add_extension(issuer, critical=False)
        return builder.sign(self.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def root_certificate(
    common_name: str,
    public_key: ec.EllipticCurvePublicKey,
    signer: ec.EllipticCurvePrivateKey,
    now: float,
    lifetime_s: float = _AUTHORITY_LIFETIME_S,
) -> x509.Certificate:
    """Return a certificate that says of a key that it may sign others.

    Whoever trusts it looks at its name and key alone, and at no signature. So it can be made from
    both by somebody who does not have the private key; `signer` is any key then. Only who signs
    for himself gives his key an identifier: others could not know it.
    """
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    name = _name(common_name)
    builder = (
        _builder(common_name, name, public_key, now - SKEW_S, now + lifetime_s)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(usage, critical=True)
    )
    if signer.public_key() == public_key:
        identifier = x509.SubjectKeyIdentifier.from_public_key(public_key)
        builder = builder.add_extension(identifier, critical=False)
    return builder.sign(signer, hashes.SHA256())


def new_key() -> ec.EllipticCurvePrivateKey:
    """Return a new private key."""
    return ec.generate_private_key(_CURVE)


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a private key as PEM, without a password."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def load_key(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Read a private key; raise `ValueError` if it is none that can be used here."""
    key = _private_key(pem)
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != _CURVE.name:
        raise ValueError("the key is not one of P-256 (openssl ecparam -name prime256v1 -genkey)")
    return key


def load_any_key(pem: bytes) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    """Read the key of a certificate that may come from elsewhere; raise `ValueError` if it is none
    with which gRPC connects.
    """
    key = _private_key(pem)
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= _RSA_BITS_MIN:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name == _CURVE.name:
        return key
    raise ValueError(f"it has to be one of P-256, or of RSA with at least {_RSA_BITS_MIN} bits")


def _private_key(pem: bytes) -> object:
    try:
        return serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ValueError("the key has a password") from error


def request_for(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a request for a certificate, which proves that the sender has the key."""
    request = x509.CertificateSigningRequestBuilder().subject_name(_name("request"))
    return request.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def key_in(request: bytes) -> ec.EllipticCurvePublicKey:
    """Return the key of a request for a certificate; raise `ValueError` if it proves nothing."""
    try:
        parsed = x509.load_der_x509_csr(request)
        key = parsed.public_key()
        proved = parsed.is_signature_valid
    except (ValueError, TypeError, InvalidSignature) as error:
        raise ValueError(f"it is no request for a certificate: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != _CURVE.name:
        raise ValueError("the request has another key than one of P-256")
    if not proved:
        raise ValueError("the request is not signed by its own key")
    return key


def _builder(
    common_name: str,
    issuer: x509.Name,
    public_key: ec.EllipticCurvePublicKey,
    valid_from: float,
    expires_at: float,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(_name(common_name))
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.datetime.fromtimestamp(valid_from, datetime.UTC))
        .not_valid_after(datetime.datetime.fromtimestamp(expires_at, datetime.UTC))
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
