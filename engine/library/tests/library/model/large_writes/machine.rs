//! A small disk, and the memory of the process.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::test_support::TestCommand as _;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);

/// A tmpfs. It ends with the mount namespace of the process.
pub(super) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(super) fn mount(dir: &Path, bytes: usize) -> SmallDisk {
        let size = format!("size={bytes}");
        let mounted =
            Command::for_test("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir).status();
        assert!(mounted.unwrap().success());
        SmallDisk(dir.to_owned())
    }

    pub(super) fn free_bytes(&self) -> usize {
        let space = rustix::fs::statvfs(&self.0).unwrap();
        (space.f_bavail * space.f_frsize) as usize
    }

    /// Writes another file, until at most `left_bytes` are free.
    pub(super) fn fill(&self, left_bytes: usize) {
        let mut other = File::create(self.0.join("other")).unwrap();
        let block = vec![1; 64 << 10];
        while self.free_bytes() > left_bytes && other.write_all(&block).is_ok() {}
    }
}

/// The resident memory without mapped files.
fn anonymous_bytes() -> usize {
    let statm = fs::read_to_string("/proc/self/statm").unwrap();
    let pages: Vec<usize> = statm.split_whitespace().map(|field| field.parse().unwrap()).collect();
    let [_, resident, of_files, ..] = pages[..] else { panic!("{statm}") };
    (resident - of_files) * rustix::param::page_size()
}

/// Also returns by how much the memory has grown during the call. A sample can only miss a peak, so a slow machine
/// fails no check.
pub(super) fn with_peak_growth<T>(call: impl FnOnce() -> T) -> (T, usize) {
    /// Ends the sampling, also after a panic.
    struct End<'a>(&'a AtomicBool);

    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let before = anonymous_bytes();
    let has_ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = before;
            while !has_ended.load(Ordering::Relaxed) {
                thread::sleep(SAMPLE_INTERVAL);
                peak = peak.max(anonymous_bytes());
            }
            peak
        });
        let end = End(&has_ended);
        let result = call();
        drop(end);
        (result, sampler.join().unwrap() - before)
    })
}
