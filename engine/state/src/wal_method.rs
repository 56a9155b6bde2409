//! The cached result of measuring the log's durable-write methods. It is valid for one device and kernel.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use base::files::OptionalCall;
use wal::{Method, OsIo};

const METHOD: &str = "method ";

/// The files of a log. They use io_uring only if that cannot kill the process.
pub fn os_io() -> OsIo {
    if OptionalCall::IoUring.is_safe() {
        OsIo::new()
    } else {
        OsIo::without_io_uring("a system call filter may forbid it")
    }
}

/// The measured method; `None` if the file is missing, incomplete, or for another device or kernel.
pub fn cached(cache_file: &Path, wal_dir: &Path) -> Option<Method> {
    let text = fs::read_to_string(cache_file).ok()?;
    let first_lines = device_and_kernel(wal_dir)?;
    let last_line = text.strip_prefix(&first_lines)?;
    // An incomplete file lacks the last line break.
    let name = last_line.strip_prefix(METHOD)?.strip_suffix('\n')?;
    explicit(name)
}

/// The contents of the cache file; `None` if the device or the kernel is unknown.
pub fn cache_text(picked: Method, wal_dir: &Path) -> Option<String> {
    let first_lines = device_and_kernel(wal_dir)?;
    Some(format!("{first_lines}{METHOD}{}\n", picked.name()))
}

/// The method to use for a measured one. [`Method::Auto`] uses direct writes, and may submit them through io_uring to
/// overlap other work.
pub fn automatic(picked: Method) -> Method {
    if picked == Method::DirectDsync { Method::Auto } else { picked }
}

/// Parses any method but `auto`.
pub fn explicit(word: &str) -> Option<Method> {
    Method::from_name(word).filter(|&method| method != Method::Auto)
}

fn device_and_kernel(wal_dir: &Path) -> Option<String> {
    let device = fs::metadata(wal_dir).ok()?.dev();
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    Some(format!("device {device:x}\nkernel {}\n", kernel.trim()))
}
