//! The flags of `lease`.

use clap::Args;

/// Lease grants, keep-alives and revokes.
#[derive(Args, Clone, Debug)]
pub(crate) struct LeaseArguments {
    /// The TTL of each lease in seconds. Servers grant at least two or three.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(i64).range(2..=9_000_000_000))]
    pub(crate) ttl: i64,
    /// The number of keep-alives for each lease before it is revoked.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub(crate) keep_alives: u32,
    /// The number of keys attached to each lease. The revoke deletes them.
    #[arg(long, value_name = "COUNT", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(crate) keys_per_lease: u32,
}
