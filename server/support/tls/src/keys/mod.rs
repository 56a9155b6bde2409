//! Private and public keys, for TLS and for signed tokens.
//!
//! The key's contents decide its format, not the PEM label, and every encoding that Go's `crypto/x509` reads is read.
//! This module only extracts the numbers. `ring` and the RustCrypto crates validate them and compute all signatures.

mod der;
mod private;
mod public;
mod rsa;

pub(crate) use der::is_one_element;
pub use private::PrivateKey;
pub use public::PublicKey;
pub use rsa::{RsaPrivateKey, RsaPublicKey, RsaScheme};
