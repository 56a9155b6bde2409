//! Private and public keys, for TLS and for signed tokens.
//!
//! The key's contents decide its format, not the PEM label, and every encoding that Go's `crypto/x509` reads is read.
//! `aws-lc-rs` rejects some of them, and gives no reason that a user could act on. So this module extracts the numbers
//! with `der`, and leaves their validation and all signatures to that library.

mod algorithm;
mod private;
mod public;
mod rsa;

pub use algorithm::KeyKind;
pub use private::PrivateKey;
pub use public::PublicKey;
pub(super) use rsa::{RSA_BITS, bit_length};
