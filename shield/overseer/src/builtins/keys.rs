//! Parses keys and certificates from DER, PEM and JWK, for `io.jwt.*` and `crypto.*`.

mod certificate;
mod der;
mod extensions;
mod members;
mod pem;
mod private;
mod public;

pub(super) use self::certificate::{parse_certificates, parse_request};
pub(super) use self::private::{parse_jwk, parse_key_pair, parse_private_keys, signing_key};
pub(super) use self::public::{PublicKey, VerifyingKey, is_algorithm, verifying_keys};
