//! The flags for continuous backup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use features::backup::{Location, MAX_BUFFER_BYTES, Options};

use super::{ConfigError, Flags, reject};

const MIN_BUFFER_BYTES: usize = 64 << 10;
/// The default buffer takes at most this fraction of the memory. A large write is copied up to three times on its way
/// there, in a replay too.
const MEMORY_DIVISOR: u64 = 16;

/// `--backup-url` and its related flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The location, intervals and retention.
    pub options: Options,
    /// The encryption key, if any.
    pub key_file: Option<PathBuf>,
    /// The memory for changes that are not backed up yet.
    pub buffer_bytes: usize,
}

impl Backup {
    pub(super) fn from_flags(
        flags: &Flags,
        data_dir: &Path,
        memory_bytes: u64,
    ) -> Result<Option<Backup>, ConfigError> {
        let key_file = flags.path("backup-key-file");
        let ca_file = flags.path("backup-ca-file");
        let mut location: Location = match flags.text("backup-url") {
            "" if key_file.is_some() => return reject("--backup-key-file needs --backup-url"),
            "" if ca_file.is_some() => return reject("--backup-ca-file needs --backup-url"),
            "" => return Ok(None),
            url => url.parse().or_else(|error| reject(format!("--backup-url: {error}")))?,
        };
        if let Some(file) = ca_file {
            location =
                location.with_ca_file(file).or_else(|error| reject(format!("--backup-ca-file: {error}")))?;
        }
        // This usually means that a shell variable was not set.
        if key_file.is_none() && flags.is_given("backup-key-file") {
            return reject(
                "--backup-key-file is empty: name a file, or leave it out to back up without encryption",
            );
        }
        let data_dir = std::path::absolute(data_dir).ok();
        if location.directory().zip(data_dir).is_some_and(|(dir, data_dir)| dir.starts_with(data_dir)) {
            return reject("--backup-url must not lie in the data directory");
        }
        let mut buffer_bytes = flags.uint("backup-buffer-bytes");
        if !flags.is_given("backup-buffer-bytes") {
            buffer_bytes = limit_to_memory(buffer_bytes, memory_bytes);
        }
        let buffer_bytes = usize::try_from(buffer_bytes).unwrap_or(usize::MAX);
        if !(MIN_BUFFER_BYTES..=MAX_BUFFER_BYTES).contains(&buffer_bytes) {
            return reject(format!(
                "--backup-buffer-bytes must be from {MIN_BUFFER_BYTES} to {MAX_BUFFER_BYTES} (set to {buffer_bytes})"
            ));
        }
        let at_least = |name, min: Duration| match flags.duration(name) {
            given if given >= min => Ok(given),
            _ => reject(format!("--{name} must be at least {min:?} (set to {})", flags.text(name))),
        };
        let options = Options {
            location,
            max_lag: at_least("backup-max-lag", Duration::from_millis(100))?,
            checkpoint_interval: at_least("backup-checkpoint-interval", Duration::from_secs(1))?,
            retention: at_least("backup-retention", Duration::from_secs(1))?,
        };
        Ok(Some(Backup { options, key_file, buffer_bytes }))
    }
}

fn limit_to_memory(buffer_bytes: u64, memory_bytes: u64) -> u64 {
    buffer_bytes.min(memory_bytes / MEMORY_DIVISOR).max(MIN_BUFFER_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::super::Parsed;
    use super::*;

    fn buffer_bytes(more_flags: &str, memory_bytes: u64) -> usize {
        let line = format!("--backup-url=/backups {more_flags}");
        let words = line.split_whitespace().map(str::to_owned);
        let Parsed::Run(flags) = Flags::parse(words, []).unwrap() else { panic!("unexpected --help") };
        Backup::from_flags(&flags, Path::new("/data"), memory_bytes).unwrap().unwrap().buffer_bytes
    }

    #[test]
    fn the_default_buffer_shrinks_below_one_gibibyte_of_memory() {
        let mebibytes = |memory: u64| buffer_bytes("", memory << 20) >> 20;
        assert_eq!([128, 256, 1024, 8192].map(mebibytes), [8, 16, 64, 64]);
        assert_eq!(buffer_bytes("", 0), MIN_BUFFER_BYTES);
    }

    #[test]
    fn a_given_buffer_does_not_shrink_even_if_it_equals_the_default() {
        assert_eq!(buffer_bytes("--backup-buffer-bytes=67108864", 128 << 20), 64 << 20);
    }
}
