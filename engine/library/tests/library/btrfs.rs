//! Power cuts and lost writes on a real btrfs, with writes of every size. Its faults are the kernel's, so no fake disk has
//! them. These tests need root and btrfs-progs.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::{File, Map, OsFile};
use graven::{Error, Options, Store};
use harness::test_support::{Process, child_argument, child_command, incompressible, memory_dir, wait_until};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use crate::workload;

const PAGE_BYTES: usize = 4096;
/// A value is at least as long as one of these, and less than twice as long. One request to a device holds 1 MiB.
const VALUE_BYTES: [usize; 8] = [1, 2 << 10, 16 << 10, 128 << 10, 512 << 10, 1 << 20, 2 << 20, 4 << 20];

/// A new btrfs on a loop device, whose image is in memory.
struct Btrfs(TempDir);

impl Btrfs {
    fn new() -> Btrfs {
        let btrfs = Btrfs(memory_dir());
        assert!(btrfs.run(
            "mkdir top; truncate -s 256M image; mkfs.btrfs -q image >/dev/null; mount -o loop image top"
        ));
        btrfs
    }

    fn run(&self, script: &str) -> bool {
        let script = format!("PATH=$PATH:/usr/sbin; {script}");
        Command::new("sh").args(["-ec", &script]).current_dir(&self.0).status().unwrap().success()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Mounts what the device has now. No file may be open.
    fn cut_power(&self) {
        // A copy is a state that the device has had only if nothing was written meanwhile.
        wait_until("the device is idle", || self.run("cp --sparse=always image cut; cmp -s image cut"));
        assert!(self.run("umount top; mv cut image"));
        assert!(self.run("mount -o loop image top"), "the file system cannot be mounted");
    }
}

impl Drop for Btrfs {
    fn drop(&mut self) {
        self.run("umount --lazy --quiet top");
    }
}

/// A database whose device loses the first page of the first write to the meta pages, or to the others.
struct LosingFile {
    file: OsFile,
    path: PathBuf,
    image: PathBuf,
    loses_meta_page: bool,
    is_armed: AtomicBool,
}

impl File for LosingFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let is_meta_page = offset < 2 * PAGE_BYTES as u64;
        if is_meta_page != self.loses_meta_page || !self.is_armed.swap(false, Ordering::SeqCst) {
            return self.file.write_at(offset, bytes);
        }
        let mut old = [0; PAGE_BYTES];
        fs::File::open(&self.path)?.read_exact_at(&mut old, offset)?;
        self.file.write_at(offset, bytes)?;
        self.file.sync()?;
        let image = fs::File::options().read(true).write(true).open(&self.image)?;
        let mut block = [0; PAGE_BYTES];
        let mut places = (0..image.metadata()?.len()).step_by(PAGE_BYTES);
        let place =
            places.find(|at| image.read_exact_at(&mut block, *at).is_ok() && block == bytes[..PAGE_BYTES]);
        image.write_all_at(&old, place.expect("the image has the synced page"))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<Map> {
        self.file.map(reserve)
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_device_at(offset, bytes)
    }

    fn writes_directly(&self) -> bool {
        self.file.writes_directly()
    }
}

/// For each seed, a length of each magnitude.
#[expect(clippy::print_stdout, reason = "a failed test shows its seed")]
fn for_every_size(mut trial: impl FnMut(usize, &mut ChaCha8Rng)) {
    for seed in harness::test_size::seeds(0..workload::scale()) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for least in VALUE_BYTES {
            let bytes = rng.random_range(least..2 * least);
            println!("seed {seed}, {bytes} bytes");
            trial(bytes, &mut rng);
        }
    }
}

fn put_values(store: &Store, count: u8, bytes: usize) {
    (0..count).for_each(|key| _ = store.put([key], incompressible(bytes)).unwrap());
}

/// Reading a value verifies its checksum.
fn assert_has_values(dir: &Path, count: u8, bytes: usize) {
    let store = Store::open(dir).unwrap();
    for key in 0..count {
        assert_eq!(store.get([key]).unwrap().map(|value| value.len()), Some(bytes), "key {key}");
    }
    store.close().unwrap();
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_power_cut_leaves_the_file_system_and_every_put() {
        if let Some(argument) = child_argument() {
            let words = Vec::from_iter(argument.splitn(3, ' '));
            let store = Store::open(words[2]).unwrap();
            put_values(&store, words[0].parse().unwrap(), words[1].parse().unwrap());
            std::process::exit(0);
        }
        for_every_size(|bytes, rng| {
            let btrfs = Btrfs::new();
            let (dir, count) = (btrfs.path("top/store"), rng.random_range(1..=6));
            let test = "btrfs::timed::a_power_cut_leaves_the_file_system_and_every_put";
            let child =
                Process::spawn(&mut child_command(test, format!("{count} {bytes} {}", dir.display())))
                    .unwrap();
            assert!(child.wait().unwrap().success(), "{}", child.log());
            btrfs.cut_power();
            assert_has_values(&dir, count, bytes);
        });
    }

    /// A member writes its checkpoints and the snapshots that it receives like this.
    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_power_cut_leaves_the_file_system_and_the_pages_of_a_member() {
        for_every_size(|bytes, _| {
            let btrfs = Btrfs::new();
            let memory = incompressible(bytes + 2 * PAGE_BYTES);
            let pages =
                &memory[memory.as_ptr().align_offset(PAGE_BYTES)..][..bytes.next_multiple_of(PAGE_BYTES)];
            let file = OsFile::open(&btrfs.path("top/db")).unwrap();
            file.set_len(16 << 20).unwrap();
            // Only the later syncs of a file log its extents from memory.
            file.sync().unwrap();
            file.write_at(0, pages).and_then(|()| file.sync()).unwrap();
            drop(file);
            btrfs.cut_power();
            assert!(fs::read(btrfs.path("top/db")).unwrap().starts_with(pages));
        });
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_lost_write_is_found_while_the_log_has_its_changes() {
        const VALUES: u8 = 3;

        for_every_size(|bytes, rng| {
            let btrfs = Btrfs::new();
            let dir = btrfs.path("top/store");
            Store::open(&dir).unwrap().close().unwrap();
            let path = dir.join("member/db");
            let database = Arc::new(LosingFile {
                file: OsFile::open(&path).unwrap().with_buffered_writes().with_one_descriptor(),
                path,
                image: btrfs.path("image"),
                loses_meta_page: rng.random(),
                is_armed: AtomicBool::new(false),
            });
            let given: Arc<dyn File> = database.clone();
            let store =
                Options::new().member_options(|member| member.database = Some(given)).open(&dir).unwrap();
            put_values(&store, VALUES, bytes);

            database.is_armed.store(true, Ordering::SeqCst);
            let checkpointed =
                store.put("last", "").and_then(|_| store.defragment()).and_then(|_| store.close());
            assert!(
                matches!(checkpointed, Err(Error::Corrupt { .. })),
                "the loss was missed: {checkpointed:?}"
            );
            drop(database);
            btrfs.cut_power();
            assert_has_values(&dir, VALUES, bytes);
        });
    }
}
