//! Finds the members of a new cluster through DNS or a discovery service, and a cluster's client endpoints through DNS.
//!
//! Both kinds of member discovery return a value for `--initial-cluster`. They block, and run before the member starts.

mod address;
mod dns;
mod error;
mod hosts;
mod registry;
mod reverse;
mod service;
mod srv;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod url;

pub use address::{Address, Stream, Target};
pub use base::text::redact_passwords;
pub use dns::Resolver;
pub use error::Error;
pub use hosts::{check_advertised, compare_urls};
pub use registry::{register, register_while};
pub use reverse::reverse_lookup;
pub use service::{Credentials, Service, Session};
pub use srv::{ClientRecord, client_endpoints, client_records, members_in_dns};
pub use url::{Location, Url};
