//! Connections: the event loops, HTTP/2, TLS, names and traces.

pub mod dial;
pub mod discovery;
pub mod front;
pub mod http2;
pub mod listen;
pub mod resolver;
pub mod spans;
pub mod tls;
