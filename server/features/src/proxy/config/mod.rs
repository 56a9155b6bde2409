//! The flags of both proxies, and what they have in common: endpoints and listeners.

mod endpoints;
mod flag_table;
mod listeners;
mod tls;

use std::path::PathBuf;
use std::time::Duration;

pub(super) use endpoints::{DIAL_TIMEOUT, Endpoint, endpoints};
pub(crate) use flag_table::GATEWAY;
pub use flag_table::{DEFINITIONS, Definition};
pub(super) use listeners::{bind, reject_loop};
use server_base::pflag::Flags;
pub(crate) use tls::{ClientTls, server_tls};

use crate::proxy::Error;

/// Ten years. Longer durations would overflow when they are added to the clock.
const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The value of a duration flag, or `None` for zero.
pub(crate) fn duration(flags: &Flags, name: &'static str) -> Result<Option<Duration>, Error> {
    let nanos = u64::try_from(flags.duration(name)).map_err(|_| Error::flag(name, "must not be negative"))?;
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos).min(MAX_DURATION)))
}

/// The value of a file flag, or `None` if it is empty.
pub(crate) fn path(flags: &Flags, name: &str) -> Option<PathBuf> {
    Some(flags.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
}
