//! Settings beside `Config`, whose structs cannot get new fields without breaking the programs that construct them.

use super::Flags;
use super::auto_join::{AutoJoinFlags, static_text};

/// Further settings for [`Server::start_with`](crate::Server::start_with).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StartOptions {
    /// Join etcd members of releases that apply some entries differently.
    pub allow_outdated_etcd: bool,
    /// Convert the data directory in place if it is etcd's.
    pub adopt_etcd_data: bool,
    /// The reported version was set explicitly, and overrides the one from a takeover.
    pub has_reported_version: bool,
    /// Serve the console below `/console/` on the client port.
    pub console: bool,
    pub(crate) auto_join: AutoJoinFlags,
    pub(crate) users_file: Option<&'static str>,
    /// The memory budget for responses, at least 16 MiB. With 0 it follows from the memory of the machine or container.
    pub response_memory_bytes: u64,
    /// Do not count requests by prefix and by client.
    pub skip_request_counts: bool,
}

impl StartOptions {
    /// Takes the settings from the flags.
    pub fn from_flags(flags: &Flags) -> StartOptions {
        StartOptions {
            allow_outdated_etcd: flags.bool("allow-outdated-etcd"),
            adopt_etcd_data: flags.bool("adopt-etcd-data"),
            has_reported_version: flags.is_given("reported-version"),
            console: flags.bool("console"),
            auto_join: AutoJoinFlags::from_flags(flags),
            users_file: static_text(flags, "users-file"),
            response_memory_bytes: flags.uint("response-memory-bytes"),
            skip_request_counts: !flags.bool("count-requests"),
        }
    }
}
