//! A log file with rotation. Old files are named, kept, compressed and removed as by etcd (lumberjack).
//!
//! `etcd.log` becomes `etcd-2025-01-31T10-11-12.123.log`, in UTC, and later perhaps `...log.gz`. A line is never split.
//! Another thread cleans up old files, so logging never waits for that.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base::threads::JobQueue;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::line::timestamp_for_file_name;
use crate::config::Rotation;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The length of [`timestamp_for_file_name`].
const STAMP_BYTES: usize = "2025-01-31T10-11-12.123".len();

pub(crate) struct RotatedFile {
    path: PathBuf,
    rotation: Rotation,
    pub(crate) file: File,
    bytes: u64,
    lacks_newline: bool,
    /// The time in the name of the last rotated file.
    rotated_at: SystemTime,
    cleanups: JobQueue,
}

impl RotatedFile {
    /// Appends to an existing file.
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<RotatedFile> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let file = base::files::private().create(true).append(true).open(path)?;
        RotatedFile::with_file(path, file, rotation)
    }

    /// `file` is open for appending to `path`.
    pub(crate) fn with_file(path: &Path, file: File, rotation: Rotation) -> io::Result<RotatedFile> {
        let bytes = file.metadata()?.len();
        let lacks_newline = lacks_newline(path, bytes);
        let cleanups = JobQueue::new(base::threads::jobs(), 1);
        let (path, rotated_at) = (path.to_owned(), SystemTime::UNIX_EPOCH);
        let opened = RotatedFile { path, rotation, file, bytes, lacks_newline, rotated_at, cleanups };
        opened.request_cleanup();
        Ok(opened)
    }

    /// A failed cleanup is retried after the next rotation.
    fn request_cleanup(&self) {
        let (path, rotation) = (self.path.clone(), self.rotation);
        self.cleanups.clear();
        self.cleanups.run(move || _ = clean_up(&path, rotation, SystemTime::now()));
    }

    /// Continues in `file`, which has taken the path after another program renamed or removed the old one.
    pub(crate) fn replace(&mut self, file: File) -> io::Result<()> {
        self.bytes = file.metadata()?.len();
        self.lacks_newline = lacks_newline(&self.path, self.bytes);
        self.file = file;
        Ok(())
    }

    /// Follows a truncation or a write by another program.
    pub(crate) fn read_length(&mut self) -> io::Result<()> {
        self.bytes = self.file.metadata()?.len();
        self.lacks_newline &= self.bytes > 0;
        Ok(())
    }

    /// Writes one or more lines. After an error the file has none of them, if it can be truncated.
    pub(crate) fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.lacks_newline {
            self.append(b"\n")?;
            self.lacks_newline = false;
        }
        if self.bytes > 0 && self.bytes + lines.len() as u64 > self.rotation.largest_bytes {
            // If rotation fails, the lines go into the oversized file.
            let _ = self.rotate();
        }
        self.append(lines)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let written = self.file.write(bytes).unwrap_or(0);
        if written < bytes.len() {
            // Another program may have changed the length, so the count is not safe for a truncation.
            let start = self.file.metadata()?.len().saturating_sub(written as u64);
            let rest = self.file.write_all(&bytes[written..]);
            rest.inspect_err(|_| self.lacks_newline |= self.file.set_len(start).is_err())?;
        }
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let mode = self.file.metadata()?.permissions().mode();
        let (before, after) = name_prefix_and_suffix(&self.path);
        // Each name is later than the last, also within one millisecond or after the clock was set back.
        self.rotated_at = SystemTime::now().max(self.rotated_at + Duration::from_millis(1));
        let stamp = timestamp_for_file_name(self.rotated_at);
        match fs::rename(&self.path, self.path.with_file_name(format!("{before}{stamp}{after}"))) {
            // If the file was removed, just start a new one.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.file = OpenOptions::new().create(true).append(true).mode(mode).open(&self.path)?;
        self.bytes = 0;
        self.file.set_permissions(Permissions::from_mode(mode))?;
        self.request_cleanup();
        Ok(())
    }
}

/// Whether the file, which has this length, ends within a line.
fn lacks_newline(path: &Path, bytes: u64) -> bool {
    let mut last = [0];
    let is_read = bytes > 0 && File::open(path).and_then(|f| f.read_exact_at(&mut last, bytes - 1)).is_ok();
    is_read && last != *b"\n"
}

/// The parts of a rotated file's name before and after its timestamp.
fn name_prefix_and_suffix(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let extension = path.extension().map(|extension| format!(".{}", extension.to_string_lossy()));
    (format!("{}-", text(path.file_stem())), extension.unwrap_or_default())
}

fn clean_up(path: &Path, rotation: Rotation, now: SystemTime) -> io::Result<()> {
    let oldest = match rotation.days {
        0 => String::new(),
        days => {
            let age = DAY.saturating_mul(u32::try_from(days).unwrap_or(u32::MAX));
            timestamp_for_file_name(now.checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH))
        }
    };
    let max = if rotation.backups == 0 { usize::MAX } else { rotation.backups };
    // Oldest first, so that removals free space for compression.
    for (number, (stamp, file)) in rotated_files(path)?.into_iter().enumerate().rev() {
        if number >= max || stamp < oldest {
            fs::remove_file(&file)?;
        } else if rotation.compress && file.extension() != Some(OsStr::new("gz")) {
            compress(&file)?;
        }
    }
    Ok(())
}

/// The rotated files with their timestamps, newest first.
fn rotated_files(path: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let (before, after) = name_prefix_and_suffix(path);
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(&before) else { continue };
        let rest = rest.strip_suffix(".gz").unwrap_or(rest);
        let Some(stamp) = rest.strip_suffix(&after) else { continue };
        if is_stamp(stamp) && entry.file_type()?.is_file() {
            found.push((stamp.to_owned(), entry.path()));
        }
    }
    found.sort_by(|a, b| b.cmp(a));
    Ok(found)
}

fn is_stamp(text: &str) -> bool {
    let form = |(at, byte): (usize, u8)| match at {
        4 | 7 | 13 | 16 => byte == b'-',
        10 => byte == b'T',
        19 => byte == b'.',
        _ => byte.is_ascii_digit(),
    };
    text.len() == STAMP_BYTES && text.bytes().enumerate().all(form)
}

/// Compresses a file and then removes it. An interrupted compression is redone the next time.
fn compress(path: &Path) -> io::Result<()> {
    let named = |end: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(end);
        PathBuf::from(name)
    };
    // The temporary name does not match the rotated files.
    let (temporary, compressed) = (named(".gz.new"), named(".gz"));
    let mut plain = File::open(path)?;
    let mode = plain.metadata()?.permissions().mode();
    let file = OpenOptions::new().create(true).write(true).truncate(true).mode(mode).open(&temporary)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    io::copy(&mut plain, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    base::files::rename_synced(&temporary, &compressed)?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::UNIX_EPOCH;

    use super::*;

    const NO_LIMIT: Rotation = Rotation { largest_bytes: 1 << 20, days: 0, backups: 0, compress: false };

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            fs::read_dir(dir).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn rotates_a_full_file_between_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("logs/etcd.log");
        let mut file = RotatedFile::open(&path, Rotation { largest_bytes: 25, ..NO_LIMIT }).unwrap();
        file.write(b"line number 1\n").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        drop(file);
        let mut file = RotatedFile::open(&path, Rotation { largest_bytes: 25, ..NO_LIMIT }).unwrap();
        file.write(b"line 2\n").unwrap();
        file.write(b"a line that is longer than a whole file may be\n").unwrap();
        let rotated = rotated_files(&path).unwrap();
        assert_eq!(rotated.len(), 1, "{:?}", names(path.parent().unwrap()));
        assert_eq!(fs::read(&rotated[0].1).unwrap(), b"line number 1\nline 2\n");
        assert_eq!(fs::read(&path).unwrap(), b"a line that is longer than a whole file may be\n");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn rotated_files_keep_their_order_while_the_clock_is_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let mut file = RotatedFile::open(&path, Rotation { largest_bytes: 2, ..NO_LIMIT }).unwrap();
        let last = SystemTime::now() + DAY;
        file.rotated_at = last;
        (0..4).for_each(|number| file.write(format!("{number}\n").as_bytes()).unwrap());
        let rotated = rotated_files(&path).unwrap();
        let text: String = rotated.iter().map(|(_, path)| fs::read_to_string(path).unwrap()).collect();
        assert_eq!(text, "2\n1\n0\n");
        assert_eq!(rotated[0].0, timestamp_for_file_name(last + Duration::from_millis(3)));
    }

    #[test]
    fn the_size_follows_a_truncation_and_a_removal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        let mut file = RotatedFile::open(&path, Rotation { largest_bytes: 2, ..NO_LIMIT }).unwrap();
        file.write(b"1\n").unwrap();
        fs::write(&path, "").unwrap();
        file.read_length().and_then(|()| file.write(b"2\n")).unwrap();
        fs::remove_file(&path).unwrap();
        file.replace(File::create(&path).unwrap()).and_then(|()| file.write(b"3\n")).unwrap();
        assert_eq!(names(dir.path()), ["audit"]);
    }

    #[test]
    fn old_files_are_removed_and_others_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let day =
            |number: u64| format!("etcd-{}.log", timestamp_for_file_name(UNIX_EPOCH + DAY * number as u32));
        let unrelated = ["etcd-.log", "etcd-2025-01-31.log", "etcd.log", "other-1970-01-02T00-00-00.000.log"];
        for name in (1..=6).map(day).chain(unrelated.map(str::to_owned)) {
            fs::write(dir.path().join(&name), &name).unwrap();
        }
        let with_unrelated = |kept: &[String]| {
            let mut all: Vec<_> = kept.iter().cloned().chain(unrelated.map(str::to_owned)).collect();
            all.sort();
            all
        };
        let now = UNIX_EPOCH + DAY * 7;
        clean_up(&path, NO_LIMIT, now).unwrap();
        assert_eq!(names(dir.path()).len(), 6 + unrelated.len());
        clean_up(&path, Rotation { days: 4, ..NO_LIMIT }, now).unwrap();
        assert_eq!(names(dir.path()), with_unrelated(&[day(3), day(4), day(5), day(6)]));
        clean_up(&path, Rotation { backups: 2, compress: true, ..NO_LIMIT }, now).unwrap();
        let compressed = [5, 6].map(|number| day(number) + ".gz");
        assert_eq!(names(dir.path()), with_unrelated(&compressed));
        let mut text = String::new();
        let packed = File::open(dir.path().join(&compressed[1])).unwrap();
        flate2::read::GzDecoder::new(packed).read_to_string(&mut text).unwrap();
        assert_eq!(text, day(6));
        clean_up(&path, Rotation { backups: 2, compress: true, ..NO_LIMIT }, now).unwrap();
        assert_eq!(names(dir.path()), with_unrelated(&compressed));
    }
}
