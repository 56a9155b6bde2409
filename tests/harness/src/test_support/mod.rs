//! Support for the tests of any crate: the harness that starts a member, and a raw HTTP/1.1 client.
//!
//! - [`binary`] finds a binary of the workspace.
//! - [`TestCommand`] gives a program its [`cores`], and keeps it from the clouds' metadata endpoints.
//! - [`Process`] runs a command, collects its log, and waits for log lines and for its exit.
//! - [`Server`] is a single-member cluster in a [`Process`], with its own data directory and [`Port`]s.
//! - [`member_command`] is the command of such a member, for a test that controls its start.
//! - [`Proxy`] is a gateway or a gRPC proxy in a [`Process`].
//! - [`child_command`] and [`assert_process_unchanged`] run a part of a test in a process of its own.
//! - [`http`] sends requests byte for byte over any blocking stream.
//! - [`MetricsPage`] reads values from `/metrics`.
//! - [`wait_until`] and [`poll`] wait on a thread, and [`until`] and [`eventually`] in a task.
//!
//! A member has long [`Timers`] and its [`Storage`] in memory, unless the test asks otherwise ([`ServerBuilder`]).
//! Many threads and many test processes may use the harness at the same time.

mod binary;
mod conditions;
mod environment;
pub mod http;
mod metrics;
mod noise;
mod own_process;
mod port;
mod process;
mod proxy;
mod server;
mod wait;

pub use binary::{binary, is_graven, server_binary};
pub use conditions::{Storage, Timers, memory_dir};
pub use environment::{TestCommand, cores, env_wrapper, with_memory_limit, wrapped};
pub use metrics::MetricsPage;
pub use noise::{half_compressible, incompressible};
pub use own_process::{assert_process_unchanged, child_argument, child_command};
pub use port::Port;
pub use process::{Process, Signal};
pub use proxy::Proxy;
pub use server::{Server, ServerBuilder, TINY_BASE, address_in, member_command};
pub use wait::{TIMEOUT, eventually, poll, until, wait_until, within};
