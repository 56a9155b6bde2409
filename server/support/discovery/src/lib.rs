//! Finding servers: who belongs to a new cluster, by the DNS or by a discovery service, and where clients find a cluster.
//!
//! Both kinds of discovery end in the text that `--initial-cluster` would have had. They block, and are over before
//! anything of a member runs.

mod address;
mod dns;
mod error;
mod hosts;
mod registry;
mod service;
mod srv;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod url;

pub use address::{Address, Place, Stream};
pub use dns::Resolver;
pub use error::Error;
pub use hosts::{check_advertised, compare_urls};
pub use registry::register;
pub use service::{Login, Service};
pub use srv::{client_endpoints, members_in_dns};
pub use url::{Location, Url, without_passwords};
