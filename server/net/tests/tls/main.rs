//! Tests of the crate's public interface.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod chains;
mod key_files;
mod p521;
mod x509;
