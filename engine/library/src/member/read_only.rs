//! Opens a member without changing a file: the entries that its database lacks are applied in memory.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use engine::{File, Map, OsFile};
use entries::{Apply as _, LogOpener, Position};
use state::apply::Caller;
use state::data_dir::DataDir;
use state::storage::unsynced;

use super::failures::{Paths, io_error, unusable};
use super::machine::Machine;
use super::member_state::MemberState;
use super::{Error, Settings, directory};

/// Rejects writes, whatever the file below allows.
struct ReadOnlyFile(Arc<dyn File>);

impl File for ReadOnlyFile {
    fn write_at(&self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(unfinished())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, _bytes: u64) -> io::Result<()> {
        Err(unfinished())
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        self.0.map(reserve)
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.0.read_device_at(offset, bytes)
    }

    fn load_together(&self, ranges: &[Range<u64>]) -> bool {
        self.0.load_together(ranges)
    }

    fn evict(&self, offset: u64, bytes: u64) {
        self.0.evict(offset, bytes);
    }

    fn cache_unit_bytes(&self) -> u64 {
        self.0.cache_unit_bytes()
    }

    fn temporary_file(&self) -> Option<std::fs::File> {
        self.0.temporary_file()
    }

    fn describe(&self) -> String {
        self.0.describe()
    }
}

const UNFINISHED: &str = "the database is missing or was never completed; open the store once for writing";

/// Opening writes only to a file that has no state yet.
fn unfinished() -> io::Error {
    io::Error::new(io::ErrorKind::ReadOnlyFilesystem, UNFINISHED)
}

pub(super) fn database(
    paths: &Paths,
    data_dir: &DataDir,
    options: &Settings,
) -> Result<Arc<dyn File>, Error> {
    if let Some(given) = &options.database {
        return Ok(Arc::new(ReadOnlyFile(Arc::clone(given))));
    }
    let locked = data_dir.locked(&paths.database).map_err(|error| directory::error(paths, error))?;
    let file = OsFile::open_read_only(&locked).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => unusable(&paths.database, UNFINISHED),
        _ => io_error(&paths.database)(error),
    })?;
    let file = super::open::configure_file(file).named(&paths.database);
    Ok(Arc::new(ReadOnlyFile(Arc::new(file))))
}

/// Returns the number of requests and membership changes. The member's reader keeps the state.
pub(super) fn replay(opener: LogOpener, machine: &mut Machine) -> Result<u64, Error> {
    let replayed = opener.apply_without_writing(machine);
    Ok(machine.checked(replayed)? + apply_unsynced(machine)?)
}

/// Applies the entries of `member/unsynced`, and returns their number. The whole log must be applied.
fn apply_unsynced(machine: &mut Machine) -> Result<u64, Error> {
    let MemberState { paths, data_dir, .. } = &*machine.shared;
    let file = unsynced::read(data_dir).map_err(|error| paths.of_storage(error))?;
    let Some(file) = file else { return Ok(0) };
    let entries = wal::UnsyncedEntries::decode(file, machine.last_applied()).entries;
    for entry in &entries {
        let at = Position { index: entry.index, term: entry.term };
        machine.apply(at, &entry.data, Caller::None).map(drop)?;
    }
    machine.publish()?;
    Ok(entries.len() as u64)
}
