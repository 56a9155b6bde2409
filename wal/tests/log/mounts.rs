//! Direct writes on file systems that have rules of their own for them. These tests need root.

mod timed {
    use std::os::unix::fs::FileExt as _;
    use std::path::PathBuf;
    use std::process::Command;

    use tempfile::TempDir;
    use wal::{Access, File, Io, Method, OsIo};

    const BLOCK: usize = 4096;
    const HUGE_PAGE: usize = 2 << 20;

    /// A directory in which shell scripts mount something on `top`.
    struct Site(TempDir);

    impl Site {
        fn new() -> Site {
            let site = Site(tempfile::tempdir().unwrap());
            assert!(site.run("mkdir top"));
            site
        }

        fn run(&self, script: &str) -> bool {
            let script = format!("PATH=$PATH:/usr/sbin; {script}");
            Command::new("sh").args(["-ec", &script]).current_dir(self.0.path()).status().unwrap().success()
        }

        fn file(&self) -> PathBuf {
            self.0.path().join("top/file")
        }

        fn open(&self) -> Box<dyn File> {
            OsIo::new().open(&self.file(), Access::Create, Method::Auto).unwrap()
        }

        /// The first write is aligned for any device, and the second only for the log's blocks.
        fn assert_writes_any_block(&self) {
            let mut memory = vec![7; 2 * HUGE_PAGE];
            let bytes = aligned(&mut memory);
            let mut file = self.open();
            assert_eq!(file.write_durable(0, &bytes[..16 * BLOCK]).unwrap(), 16 * BLOCK);
            assert_eq!(file.write_durable(16 * BLOCK as u64, &bytes[..BLOCK]).unwrap(), BLOCK);
            assert!(!file.is_direct());
            assert_eq!(self.open().write(17 * BLOCK as u64, &bytes[..BLOCK]).unwrap(), BLOCK);
            assert_eq!(self.open().read_at(BLOCK as u64, &mut bytes[..BLOCK]).unwrap(), BLOCK);
            assert!(std::fs::read(self.file()).unwrap() == [7; 18 * BLOCK]);
        }

        /// Changes a cached block in the image, and reads it into memory that was never written.
        fn assert_reads_the_device(&self) {
            let path = self.0.path().join("top/cached");
            let written = [[1; BLOCK], [0xa5; BLOCK], [3; BLOCK]].concat();
            let mut file = OsIo::new().open(&path, Access::Create, Method::Dsync).unwrap();
            file.allocate(1 << 20).unwrap();
            file.write_durable(0, &written).unwrap();
            let image = self.0.path().join("image");
            let found = std::fs::read(&image).unwrap().chunks(BLOCK).position(|block| block == [0xa5; BLOCK]);
            let image = std::fs::File::options().write(true).open(image).unwrap();
            image.write_all_at(&[2; BLOCK], (found.unwrap() * BLOCK) as u64).unwrap();

            // The allocator maps so much memory anew.
            let mut memory = vec![0; 64 << 20];
            let block = &mut aligned(&mut memory)[HUGE_PAGE..][..BLOCK];
            let file = OsIo::new().open(&path, Access::Read, Method::DirectDsync).unwrap();
            assert_eq!(file.read_at(BLOCK as u64, block).unwrap(), BLOCK);
            assert!(block == [2; BLOCK], "the page cache has answered");
        }
    }

    impl Drop for Site {
        fn drop(&mut self) {
            self.run("umount --lazy top");
        }
    }

    fn aligned(memory: &mut [u8]) -> &mut [u8] {
        let start = memory.as_ptr().align_offset(HUGE_PAGE);
        &mut memory[start..]
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn sectors_of_16_kib_get_buffered_writes() {
        let site = Site::new();
        if !site.run("truncate -s 400M image; losetup --find --show --sector-size 16384 image >device") {
            return harness::test_size::skip("this kernel has no sectors that are larger than a page");
        }
        assert!(site.run(
            "trap 'losetup --detach $(cat device)' EXIT
             mkfs.xfs -q -b size=16384 -s size=16384 $(cat device); mount $(cat device) top"
        ));
        site.assert_writes_any_block();
        site.assert_reads_the_device();
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn btrfs_does_not_answer_a_read_into_new_memory_from_its_cache() {
        let site = Site::new();
        assert!(site.run("truncate -s 200M image; mkfs.btrfs -q image >/dev/null; mount -o loop image top"));
        site.assert_reads_the_device();
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn an_overlay_on_btrfs_gets_buffered_writes() {
        let site = Site::new();
        assert!(site.run(
            "truncate -s 200M image; mkfs.btrfs -q image >/dev/null; mkdir below; mount -o loop image below
             trap 'umount --lazy below' EXIT; mkdir below/lower below/upper below/work
             mount -t overlay -o lowerdir=below/lower,upperdir=below/upper,workdir=below/work none top"
        ));
        site.assert_writes_any_block();
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_fuse_process_that_fails_direct_writes_gets_buffered_ones() {
        let site = Site::new();
        assert!(site.run("mkdir branch; mergerfs -o cache.files=partial,minfreespace=1M $PWD/branch top"));
        site.assert_writes_any_block();
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn btrfs_can_be_mounted_after_a_crash_that_follows_a_write_of_untouched_zeros() {
        let site = Site::new();
        assert!(site.run("truncate -s 200M image; mkfs.btrfs -q image >/dev/null; mount -o loop image top"));
        // The allocator maps so much memory anew. The write has pages before and after the end of the touched ones.
        let mut memory = vec![0; 64 << 20];
        let zeros = aligned(&mut memory);
        std::hint::black_box(&mut zeros[..HUGE_PAGE]).fill(0);
        let mut file = site.open();
        file.allocate(4 << 20).unwrap();
        file.write(0, &zeros[..4 * BLOCK]).unwrap();
        // Only the later syncs of a file log its extents from memory.
        file.sync().unwrap();
        file.write(4 * BLOCK as u64, &zeros[HUGE_PAGE - 32 * BLOCK..][..64 * BLOCK]).unwrap();
        file.sync().unwrap();
        assert!(site.run("cp --sparse=always image crashed"));
        drop(file);
        assert!(site.run("umount top; mount -o loop crashed top"));
    }
}
