//! What the listeners of members and proxies share: TCP sockets that are bound as Go binds them, the certificates of
//! `--auto-tls`, and Go's text for the errors of the system.

pub mod os_error;
mod self_signed;
mod tcp_bind;

pub use self_signed::{SelfSigned, make as make_self_signed};
pub use tcp_bind::bind;
