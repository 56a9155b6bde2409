//! Writes in flight, on real files.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use super::*;
use crate::io::descriptor::Descriptor;
use crate::io::uring::IdleRing;
use crate::io::{Access, AlignedBuffer, Method};

const SEGMENT: &str = "0000000000000001.wal";

/// Ends a wait with the name of the file.
fn give_up(file: &Path, _: u64) -> io::Result<()> {
    Err(io::Error::other(file.display().to_string()))
}

fn block(byte: u8) -> AlignedBuffer {
    let mut buffer = AlignedBuffer::new(4096);
    buffer.as_mut().fill(byte);
    buffer
}

fn is_locked(path: &Path) -> bool {
    File::open(path).unwrap().try_lock().is_err()
}

/// Where io_uring is denied, no write is asynchronous and no file is locked.
#[test]
fn a_file_is_locked_exactly_if_it_is_written_through_io_uring() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(SEGMENT);
    for method in [Method::Auto, Method::Ring, Method::DirectDsync] {
        let mut file = OsIo::new().open(&path, Access::Create, method).unwrap();
        file.write_durable(0, block(1).as_ref()).unwrap();
        assert_eq!(is_locked(&path), file.chosen().method == Method::Ring, "{method:?}");
        let write = file.begin_durable(0, block(2), 4096).ok();
        drop(file);
        assert_eq!(is_locked(&path), write.is_some(), "{method:?}");
        drop(write);
        assert!(!is_locked(&path), "{method:?}");
    }
}

#[test]
fn a_file_that_cannot_be_locked_gets_only_blocking_writes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(SEGMENT);
    let other = File::create(&path).unwrap();
    other.lock().unwrap();
    let mut file = OsIo::new().open(&path, Access::Write, Method::Ring).unwrap();
    assert_eq!(file.write_durable(0, block(1).as_ref()).unwrap(), 4096);
    assert!(file.begin_durable(0, block(2), 4096).is_err());
}

#[test]
fn a_directory_that_has_waited_spares_only_the_next_wait() {
    let dir = tempfile::tempdir().unwrap();
    let other = Path::new("other");
    let directory = Arc::new(crate::Directory::open(dir.path()).unwrap());
    assert!(!directory.take_awaited_writes(dir.path()));
    directory.await_earlier_writes(EarlierWriters::Any, &give_up).unwrap();
    assert!(!directory.take_awaited_writes(other));
    assert!(directory.take_awaited_writes(dir.path()));
    directory.await_earlier_writes(EarlierWriters::Any, &give_up).unwrap();
    OsIo::new().with_directory(Arc::clone(&directory)).await_earlier_writes(dir.path()).unwrap();
    assert!(!directory.take_awaited_writes(dir.path()));
}

#[test]
fn waits_for_the_lock() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = dir.path().join("0000000000000001.spare");
    fs::write(&path, "contents").unwrap();
    fs::create_dir(dir.path().join(SEGMENT)).unwrap();
    let earlier = File::open(&path).unwrap();
    earlier.lock_shared().unwrap();
    assert_eq!(await_earlier_writes(dir.path(), &give_up).unwrap_err().to_string(), path.to_str().unwrap());
    await_earlier_writes(dir.path(), &|_, _| earlier.unlock()).unwrap();
    await_earlier_writes(&dir.path().join("missing"), &give_up).unwrap();
}

#[test]
fn keeps_the_contents_and_the_time_of_modification() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(SEGMENT);
    fs::write(&path, "contents").unwrap();
    File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    await_earlier_writes(dir.path(), &give_up).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"contents");
    assert_eq!(fs::metadata(&path).unwrap().modified().unwrap(), std::time::UNIX_EPOCH);
}

/// An ext4 file system on a loop device.
struct Mount(PathBuf);

impl Mount {
    fn new(parent: &Path, size: &str) -> Mount {
        let script =
            "truncate -s $0 image && mkfs.ext4 -q image && mkdir mounted && mount -o loop image mounted";
        let status = Command::new("sh").args(["-c", script, size]).current_dir(parent).status();
        assert!(status.unwrap().success());
        Mount(parent.join("mounted"))
    }

    fn run(&self, program: &str, flag: &str) -> bool {
        Command::new(program).arg(flag).arg(&self.0).status().is_ok_and(|status| status.success())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.run("umount", "--lazy");
    }
}

/// The device holds the write, because its image is on a frozen file system. Unlocking the file makes it the write of
/// an earlier release.
#[test]
#[ignore = "needs root, io_uring and loop devices"]
fn waits_for_a_held_write_without_a_lock() {
    let dir = tempfile::tempdir().unwrap();
    let outer = Mount::new(dir.path(), "64M");
    let inner = Mount::new(&outer.0, "16M");
    let path = inner.0.join(SEGMENT);
    fs::write(&path, [1; 8192]).unwrap();
    let direct = rustix::fs::open(&path, OFlags::RDWR | OFlags::DIRECT, rustix::fs::Mode::empty()).unwrap();
    rustix::fs::syncfs(&direct).unwrap();
    let file = Arc::new(Descriptor::new(direct));
    assert!(outer.run("fsfreeze", "--freeze"));
    let write = IdleRing::default().begin(Arc::clone(&file), 4096, block(2), 4096);
    let unlocked = flock(&file, FlockOperation::Unlock);
    // A kernel thread may submit the write.
    thread::sleep(Duration::from_secs(1));
    let has_waited = thread::scope(|scope| {
        let waiter = scope.spawn(|| await_earlier_writes(&inner.0, &give_up).unwrap());
        thread::sleep(Duration::from_secs(2));
        let has_waited = !waiter.is_finished();
        assert!(outer.run("fsfreeze", "--unfreeze"));
        has_waited
    });
    assert!(write.is_ok() && unlocked.is_ok() && has_waited);
    assert_eq!(fs::read(&path).unwrap()[4096..], [2; 4096]);
}
