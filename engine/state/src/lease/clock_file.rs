//! The file `member/lease-clock`: a reading of the lease clock that a thread stores without the log.
//!
//! It has two slots, which are written in turns, so a torn write leaves the previous reading. A slot has a checksum, and
//! then the reading with its length. A missing or corrupt file only leaves the reading of the database.

use std::fs::Permissions;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::sync::Arc;

use prost::Message as _;
use rustix::fs::OFlags;
use sha2::{Digest as _, Sha256};

use super::ClockReading;
use crate::data_dir::DataDir;

/// The slots share no sector.
const SLOT_BYTES: usize = 4096;
const CHECKSUM_BYTES: usize = 8;

/// Writes the file. It keeps no descriptor.
pub struct ClockFile {
    data_dir: Arc<DataDir>,
    mode: Option<u32>,
    /// The slot without the latest reading: 0 or 1.
    next_slot: usize,
    has_durable_name: bool,
}

impl ClockFile {
    /// Also returns the latest reading. It creates nothing.
    pub fn open(data_dir: Arc<DataDir>, mode: Option<u32>) -> (ClockFile, Option<ClockReading>) {
        let mut file = ClockFile { data_dir, mode, next_slot: 0, has_durable_name: false };
        let contents = file.read().unwrap_or_default();
        let slots = contents.chunks(SLOT_BYTES).enumerate();
        let readings = slots.filter_map(|(slot, bytes)| Some((slot, decode(bytes)?)));
        let (slot, latest) = readings.max_by_key(|(_, reading)| reading.elapsed_micros).unzip();
        file.next_slot = slot.map_or(0, |slot| 1 - slot);
        (file, latest)
    }

    /// The reading from which an opening continues, given that of the database and that of the file.
    pub fn latest(stored: Option<&ClockReading>, seen: Option<ClockReading>) -> Option<ClockReading> {
        let (Some(stored), Some(seen)) = (stored, &seen) else { return stored.cloned().or(seen) };
        if stored.clock_id != seen.clock_id {
            return Some(stored.clone());
        }
        let later = if seen.elapsed_micros > stored.elapsed_micros { seen } else { stored };
        Some(ClockReading { min_after_restart_micros: seen.min_after_restart_micros, ..later.clone() })
    }

    /// The reading is durable when this returns.
    pub fn write(&mut self, reading: &ClockReading) -> io::Result<()> {
        let (bytes, offset) = (encode(reading), self.next_slot * SLOT_BYTES);
        base::files::check_file_size((offset + bytes.len()) as u64)?;
        let member = self.data_dir.member();
        let file = member.open_file(&self.path(), OFlags::WRONLY | OFlags::CREATE)?;
        file.write_all_at(&bytes, offset as u64)?;
        file.sync_data()?;
        if !self.has_durable_name {
            if let Some(mode) = self.mode {
                // Only its owner may change the mode, and that process has done so.
                let _ = file.set_permissions(Permissions::from_mode(mode));
            }
            member.file().sync_all()?;
            self.has_durable_name = true;
        }
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut contents = Vec::new();
        let file = self.data_dir.member().open_file(&self.path(), OFlags::RDONLY)?;
        file.take(2 * SLOT_BYTES as u64).read_to_end(&mut contents)?;
        Ok(contents)
    }

    fn path(&self) -> PathBuf {
        self.data_dir.member().path().join("lease-clock")
    }
}

fn encode(reading: &ClockReading) -> Vec<u8> {
    let body = reading.encode_length_delimited_to_vec();
    [&Sha256::digest(&body)[..CHECKSUM_BYTES], &body].concat()
}

fn decode(slot: &[u8]) -> Option<ClockReading> {
    let (checksum, body) = slot.split_at_checked(CHECKSUM_BYTES)?;
    let mut rest = body;
    let reading = ClockReading::decode_length_delimited(&mut rest).ok()?;
    Sha256::digest(&body[..body.len() - rest.len()]).starts_with(checksum).then_some(reading)
}
