//! Reads the store's clock: it writes an empty object, and looks up the modification time that the store gave it.

use crate::backup::clock::Clock;
use crate::backup::remote::Remote;
use crate::backup::{Result, object};

pub(crate) const DIRECTORY: &str = "clock";
const SECOND: i64 = 1_000_000;
/// A slower write leaves too much doubt about the moment at which the store read its clock.
const MAX_WRITE_MICROS: i64 = 2 * SECOND;

/// The store's clock minus the uptime, in microseconds. `None` if the store was too slow.
pub(crate) fn offset(remote: &Remote, history: &str, clock: &dyn Clock) -> Result<Option<i64>> {
    let id = u64::from_be_bytes(*object::random()?.first_chunk().expect("it has 32 bytes"));
    let directory = format!("{history}/{DIRECTORY}");
    let name = format!("{directory}/{id:016x}");
    let sent = clock.uptime();
    remote.put(&name, &[], &[])?;
    let took = clock.uptime().minus(sent);
    let written = remote.list(&directory, None)?.into_iter().find(|object| object.name == name);
    Ok(written.filter(|_| took <= MAX_WRITE_MICROS).map(|object| {
        let truncation = if object.modified.0 % SECOND == 0 { SECOND / 2 } else { 0 };
        object.modified.plus(truncation).minus(sent.plus(took / 2))
    }))
}
