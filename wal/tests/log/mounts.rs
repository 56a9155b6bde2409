//! Direct writes on file systems that have rules of their own for them. These tests need root.

mod timed {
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
