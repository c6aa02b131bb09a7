"""The certificate authority (CA) of a cluster.

The first router creates the CA, so operators do not have to make certificates by hand. Every router
has the CA's key and can renew certificates.

The CA signs certificates for processes and users, never for another CA. Keys are P-256, which every
gRPC release supports. Certificate requests carry only public keys. Times are wall-clock seconds.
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
"""The CA's subject. It is fixed because a join token contains only the CA's public key."""
LIFETIME_S = 72 * 3600.0
"""The lifetime of a certificate. Renewal after a third leaves two days without any router."""
SKEW_S = 300.0
"""The tolerated clock skew. New certificates are backdated by this much."""
_AUTHORITY_LIFETIME_S = 10 * 365 * 86_400.0
_CURVE = ec.SECP256R1()
_RSA_BITS_MIN = 2_048
_CONSTRAINTS = x509.BasicConstraints.oid


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def create(cls, now: float) -> Authority:
        """Create a CA that is valid for ten years."""
        key = new_key()
        return cls(root_certificate(COMMON_NAME, key.public_key(), key, now), key)

    @classmethod
    def load(cls, certificate_pem: bytes, key_pem: bytes) -> Authority:
        """Load an existing CA. Raise `ValueError` if it cannot issue certificates."""
        certificate = x509.load_pem_x509_certificates(certificate_pem)[0]
        key = load_key(key_pem)
        if certificate.public_key() != key.public_key():
            raise ValueError("the key does not match the first certificate")
        try:
            can_sign = certificate.extensions.get_extension_for_class(
                x509.BasicConstraints
            ).value.ca
        except x509.ExtensionNotFound:
            can_sign = False
        if not can_sign:
            raise ValueError("the certificate is not a CA certificate (basicConstraints CA)")
        return cls(certificate, key)

    @property
    def pem(self) -> bytes:
        """The CA certificate in PEM."""
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def expires_at(self) -> float:
        """When the CA expires, and with it every certificate that it has issued."""
        return self.certificate.not_valid_after_utc.timestamp()

    @property
    def key_pem(self) -> bytes:
        """The private key in PEM. Its holder can impersonate any member of the cluster."""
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
        """Issue a PEM certificate for a principal. Raise `ValueError` if the CA has expired."""
        if now >= self.expires_at:
            raise ValueError(
                "the certificate authority expired on "
                f"{self.certificate.not_valid_after_utc:%Y-%m-%d}; if this machine's clock is "
                "correct, create a new one (conveyor authority DIRECTORY), restart all routers "
                "with it as security.ca and security.ca_key, and give sidecars and users new join "
                "tokens"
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
            # The key identifier distinguishes two CAs with the same name during a rotation.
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
    """Return a CA certificate for a public key.

    Verifiers use only the name and key of a trust anchor and ignore its signature. A party without
    the private key can therefore build one by passing any key as `signer`. Only a self-signed
    certificate gets a key identifier, because another party could not know the real one.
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
    """Load a private key. Raise `ValueError` unless it is an unencrypted P-256 key."""
    key = _private_key(pem)
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != _CURVE.name:
        raise ValueError(
            "the key is not a P-256 key; create one with `openssl ecparam -name prime256v1 -genkey`"
        )
    return key


def load_any_key(pem: bytes) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    """Load the key of a certificate that may be externally issued.

    Raises:
        ValueError: gRPC does not support the key.
    """
    key = _private_key(pem)
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= _RSA_BITS_MIN:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name == _CURVE.name:
        return key
    raise ValueError(f"it must be a P-256 key, or an RSA key of at least {_RSA_BITS_MIN} bits")


def _private_key(pem: bytes) -> object:
    try:
        return serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ValueError("the key is protected by a password") from error


def request_for(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a certificate signing request, which proves possession of the key."""
    request = x509.CertificateSigningRequestBuilder().subject_name(_name("request"))
    return request.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def key_in(request: bytes) -> ec.EllipticCurvePublicKey:
    """Return the public key of a certificate signing request, or raise `ValueError`."""
    try:
        parsed = x509.load_der_x509_csr(request)
        key = parsed.public_key()
        proved = parsed.is_signature_valid
    except (ValueError, TypeError, InvalidSignature) as error:
        raise ValueError(f"invalid certificate signing request: {error}") from error
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != _CURVE.name:
        raise ValueError("the request's key is not a P-256 key")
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
