//! Private and public keys, for TLS and for signed tokens.
//!
//! The key's contents decide its format, not the PEM label, and every encoding that Go's `crypto/x509` reads is read.
//! The types of the `pkcs8` and `sec1` crates reject some of them, so this module extracts the numbers with `der`.
//! `ring` and the RustCrypto crates validate the numbers and compute all signatures.

mod private;
mod public;
mod rsa;

pub use private::PrivateKey;
pub use public::PublicKey;
pub use rsa::{RsaPrivateKey, RsaPublicKey, RsaScheme};
