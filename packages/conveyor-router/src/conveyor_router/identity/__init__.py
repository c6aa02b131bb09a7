"""The router's own identity, and the issuing and revocation of certificates."""
