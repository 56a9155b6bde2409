//! What `graven-disk` finds below a directory, on real mounts. These tests need root, and a target directory on a disk.

mod timed {
    use std::fs;
    use std::process::Command;

    use harness::test_support::TestCommand;
    use layer::{Layer, Options};

    /// `overlay UPPER POINT [,OPTIONS]` and `image DIR POINT [,OPTIONS]` each mount a layer, as do `fuse COMMAND...
    /// POINT`, `fuse_overlay` and `journaled TYPE JOURNAL_DIR POINT`. The loop devices detach themselves when the mount
    /// namespace ends. `bare POINT [,OPTIONS] [FLAGS]` mounts an image that is made with these flags, by default
    /// without a journal.
    ///
    /// The machine's own ext4 may have no journal, which would be the cause of every verdict. So the first lines make
    /// the kernel's files show one, in this namespace.
    const FUNCTIONS: &str = r#"
        echo data=ordered >options
        for task in $(grep -ls '<none>' /sys/fs/ext4/[!l]*/journal_task); do
            mount --bind /dev/null $task; mount --bind options /proc/fs/ext4/$(basename $(dirname $task))/options
        done
        bare() {
            mkdir "$1"; truncate -s 400M bare; mkfs.ext4 -q ${3--O ^has_journal} bare
            mount -o "loop,noinit_itable${2:-}" bare "$1"
        }
        memory() { mkdir -p "$1"; mount -t tmpfs -o size=700m none "$1"; }
        overlay() {
            mkdir -p lower "$1/upper" "$1/work" "$2"
            mount -t overlay none -o "lowerdir=lower,upperdir=$1/upper,workdir=$1/work${3:-}" "$2"
        }
        image() {
            mkdir -p "$1" "$2"; truncate -s 400M "$1/image"; mkfs.ext4 -q -E lazy_journal_init "$1/image"
            mount -o "loop,noinit_itable${3:-}" "$1/image" "$2"
        }
        fuse() { mkdir -p "${@: -1}"; "$@"; points="${@: -1} ${points:-}"; trap 'umount -l $points' EXIT; }
        fuse_overlay() {
            mkdir -p lower "$1/upper" "$1/work"
            fuse fuse-overlayfs -o "lowerdir=lower,upperdir=$1/upper,workdir=$1/work${3:-}" "$2"
        }
        journaled() {
            mkdir -p "$2" "$3"; truncate -s 400M data; truncate -s 64M "$2/journal"
            j=$(losetup -f --show "$2/journal"); trap 'losetup -d $j' EXIT
            if [ "$1" = xfs ]; then mkfs.xfs -q -l logdev=$j data; mount -o loop,logdev=$j data "$3"; return; fi
            mke2fs -q -b 4096 -O journal_dev $j 4096; mkfs.ext4 -q -b 4096 -J device=$j data
            mount -o loop,noinit_itable,journal_path=$j data "$3"
        }
        device() { findmnt -no SOURCE "$1"; }
        write_through() {
            cache=/sys/block/$(basename "$(device "$1")")/queue/write_cache
            trap 'echo "write back" >$cache' EXIT; echo "write through" >$cache
        }
    "#;
    const ANY_PORTS: &str = "--listen-client-urls http://127.0.0.1:0 --listen-peer-urls http://127.0.0.1:0 \
        --advertise-client-urls http://127.0.0.1:0";
    const SIZE: &str = "size --store-gib 1 --memory-gib 2 --copy-time 24h --file-mib 1 --duration 10ms";
    const CHECK: &str = "check --nodes 100 --duration 1s";
    const ENDURE: &str =
        "endure --nodes 100 --round 100ms --rest 100ms --write 150MiB --space 4MiB --max-time 1s";
    const QUALIFY: &str = "qualify --nodes 100 --phases verdict --quick";

    /// Runs `script` in new namespaces, and then the command on the directory `d`. Returns the exit code and all output.
    fn run(script: &str, command: &str) -> (i32, String) {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let script = format!("exec 2>&1; {FUNCTIONS} {script}; \"$0\" {command} d");
        let mut shell = Command::for_test("unshare");
        shell.args(["--mount", "--uts", "bash", "-euc", &script, env!("CARGO_BIN_EXE_graven-disk")]);
        let output = shell.current_dir(dir.path()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (output.status.code().unwrap(), text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn expect(script: &str, command: &str, code: i32, part: &str) {
        let (found, text) = run(script, command);
        assert!(found == code && text.contains(part), "{script}; {command}: {found}, {text}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stack_that_ends_in_memory_is_rejected() {
        for script in [
            "memory m; overlay $PWD/m d",
            "memory m; overlay m d",
            r#"m=$PWD/$'a b=\xff'; mkdir "$m"; mount -t ramfs none "$m"; overlay "$m" d"#,
            "memory m; overlay $PWD/m o; mkdir o/x b; mount --bind o/x b; ln -s b d",
            "memory m; image m d",
            "memory m; image m d; rm m/image",
            "memory m; image m d; mkdir cover; mount --bind cover m",
            r"memory $'m\n\xff'; image $'m\n\xff' a; overlay $PWD/a b; image b d",
            "memory m; truncate -s 300M m/i; mkfs.btrfs -qK m/i; mkdir d; mount -o loop m/i d",
            "memory m; truncate -s 20M m/i; l=$(losetup -fP --show m/i); trap 'losetup -d $l' EXIT
             addpart $l 1 2048 30000; mkfs.ext4 -q ${l}p1; mkdir d; mount ${l}p1 d",
        ] {
            expect(script, CHECK, 2, "fs, which is in memory (");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn memory_in_a_directory_of_another_user_is_found() {
        let as_user = r#"chmod 700 m; chmod 777 d; cp "$0" d/program; mount --bind d /mnt
            exec setpriv --reuid=65534 --regid=65534 --clear-groups /mnt/program check /mnt --duration 1s"#;
        for script in ["memory m; image m d", "memory m/x; image m/x d"] {
            expect(&format!("{script}; {as_user}"), CHECK, 2, "fs, which is in memory (");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn files_that_a_failed_disk_cannot_remove_are_named() {
        let script = "image . d; errors=/sys/fs/ext4/$(basename $(device d))/trigger_fs_error
            mount -o remount,errors=remount-ro d
            { until [ -e d/graven-disk.work/check ]; do kill -0 $$; sleep 0.01; done; echo test >$errors; } & :";
        expect(script, "check --nodes 100", 2, "graven-disk.work could not be removed");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_mount_that_keeps_open_files_is_left_empty() {
        let killed = "mkdir -p a/graven-disk.work; touch a/graven-disk.work/made-by-graven";
        for before in ["mkdir a", killed] {
            let script = format!("{before}; fuse bindfs a d; \"$0\" {SIZE} d || true; echo left: $(ls -A a)");
            let (_, text) = run(&format!("{script}; exit"), SIZE);
            assert!(text.contains("free space") && text.ends_with("left:"), "{before}: {text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn memory_and_a_volatile_overlay_are_unfit_in_every_command() {
        let allowed = [SIZE, CHECK, QUALIFY, ENDURE].map(|command| format!("{command} --allow-tmpfs"));
        for command in allowed.iter().map(String::as_str).chain(["honesty check"]) {
            expect("memory m; image m d", command, 1, "which is in memory");
            expect("overlay $PWD d ,volatile", command, 1, "volatile`: syncs do nothing");
        }
        expect("memory m; overlay $PWD/m d; umount -l m; mkdir m/upper", CHECK, 1, "waits for no device");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_lower_layer_that_drops_syncs_is_the_cause() {
        for (script, cause) in [
            ("overlay $PWD o ,volatile; image o d", "syncs do nothing"),
            ("memory lower; overlay $PWD o ,volatile; image o d; rm o/image", "syncs do nothing"),
            ("image . a ,nobarrier; overlay a d", "Mounted with nobarrier"),
            ("image . a ,nobarrier; image a d", "Mounted with nobarrier"),
            ("image . a; umount a; tune2fs -o nobarrier image; mount image a; image a d", "with nobarrier"),
            ("image . a; write_through a; image a d", "syncs do not flush its file"),
        ] {
            expect(script, SIZE, 1, cause);
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_file_system_without_a_journal_is_unfit_in_every_command_and_at_any_layer() {
        let cause = "has no journal";
        for command in [SIZE, QUALIFY, ENDURE, "honesty check", "check --find-nodes --duration 1s"] {
            expect("bare d", command, 1, cause);
        }
        expect("bare d", CHECK, 1, "remedy: use XFS, or ext4 with a journal");
        expect("bare d", "qualify --phases environment", 0, "!journal none");
        for script in [
            "bare d ,noload ''",
            "mkdir d; truncate -s 100M i; mkfs.ext2 -q i; mount -t ext2 -o loop i d",
            "bare a; image a d",
            "bare a; overlay $PWD/a d",
            "bare a; fuse bindfs a d",
            // `/proc` tells it too.
            "bare d; mount -t tmpfs none /sys",
        ] {
            expect(script, SIZE, 1, cause);
        }
        let as_user = r#"bare d; chmod 777 d; cp "$0" program; mount --bind . /mnt; mount --bind d /mnt/d; chmod 755 .
            exec setpriv --reuid=65534 --regid=65534 --clear-groups /mnt/program honesty check /mnt/d"#;
        expect(as_user, "", 1, cause);
        expect_doubt(
            "image . d; mount -t tmpfs none /sys/fs; mount -t tmpfs none /proc/fs",
            CHECK,
            "has a journal",
        );

        let watch = r#"bare d; "$0" watch d --textfile a.prom 2>notes & until [ -s notes ]; do sleep 0.01; done
            kill $!; wait; cat notes; exit"#;
        expect(watch, "", 0, cause);
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_power_cut_test_without_a_journal_warns_before_the_cut_and_after_it() {
        let cut = r#"bare d; "$0" honesty witness --listen 127.0.0.1:0 --record record >said 2>&1 & trap "kill $!" EXIT
            until address=$(grep -so '127.0.0.1:[0-9]*' said); do kill -0 $!; sleep 0.01; done
            "$0" honesty write d --witness $address --size 32MiB --duration 1s"#;
        let (code, text) = run(cut, "honesty verify --record record --no-reboot");
        let (before, after) = text.split_once("is writing: cut the power").expect(&text);
        assert!(before.contains("unfit: The file system") && before.contains("has no journal"), "{text}");
        assert!(code == 1 && after.contains("are present unfit: The file system"), "{text}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_partial_qualify_warns_of_a_missing_journal_and_cluster_repeats_it() {
        // The log needs more space than `bare` has.
        let script = r#"mkdir d; truncate -s 1G i; mkfs.ext4 -q -O ^has_journal i; mount -o loop,noinit_itable i d
            "$0" qualify d --phases time --duration 10s --json partial.json; "$0" cluster partial.json; exit"#;
        let (code, text) = run(script, "");
        for warning in ["graven-disk: The file system (", "but: partial.json: The file system ("] {
            assert!(code == 0 && text.contains(warning), "{warning} in {code}, {text}");
        }
        let (code, text) = run("image . d", "qualify --phases environment");
        assert!(code == 0 && !text.contains("has no journal"), "{code}, {text}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_member_and_doctor_warn_of_a_missing_journal() {
        let (server, ctl) = (harness::test_support::server_binary(), env!("CARGO_BIN_EXE_gravenctl"));
        for (stack, is_at_risk) in [("bare d", true), ("bare a; image a d", true), ("image . d", false)] {
            let script = format!(
                r#"{stack}; {server:?} --data-dir d/data {ANY_PORTS} 2>log & trap "kill -9 $!; wait" EXIT
                until line=$(grep -s 'serving client traffic' log); do kill -0 $!; sleep 0.01; done
                address=$(grep -o '127.0.0.1:[1-9][0-9]*' <<<$line); grep '"warn"' log || true
                {ctl:?} doctor -w json --command-timeout 2m --dial-timeout 2m --endpoints $address; exit"#
            );
            let (_, text) = run(&script, "");
            assert!(text.contains("\"findings\""), "{stack}: {text}");
            for part in ["so a power cut can lose all data", "data-at-risk", "is on ext4 without a journal"] {
                assert_eq!(text.contains(part), is_at_risk, "{stack}: {part} in {text}");
            }
            assert!(!text.contains(r#"the log has \"the file system has no journal"#), "{text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn memory_beside_the_stack_does_not_count() {
        for script in [
            "memory lower; overlay $PWD d",
            "overlay $PWD/a d; memory a; mkdir a/upper",
            "memory a/x; mkdir -p b/x; mount --bind b a; ln -s a/x d",
            // The node of the lower loop device is on a devtmpfs.
            "truncate -s 200M i; mkfs.ext4 -q i; l=$(losetup -f --show i); trap 'losetup -d $l' EXIT
             mkdir d; mount -o loop $l d",
        ] {
            let (_, text) = run(script, SIZE);
            assert!(text.contains("free space") && !text.contains("power cut"), "{script}: {text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_stack_that_cannot_be_followed_gets_one_line() {
        let backing = harness::test_support::memory_dir();
        let point = tempfile::tempdir().unwrap();
        let _layer = Layer::mount(backing.path(), point.path(), &Options::default()).unwrap();
        for (script, line) in [
            (format!("ln -s {} d", point.path().display()), "below fuse"),
            (format!("image {} d", point.path().display()), "below fuse"),
            ("image . a; overlay $PWD/a d; umount -l a".to_owned(), "upper directory is not visible"),
            ("image . a; image a d; rm a/image; umount -l a".to_owned(), "its file is not visible"),
        ] {
            let (_, text) = run(&script, CHECK);
            assert!(text.matches(line).count() == 1 && !text.contains("can lose"), "{script}: {text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn every_command_leaves_room_below_a_sparse_image() {
        let fill = "fallocate -l $(($(df --output=avail -k a | tail -1) - 20000))K a/other";
        let commands = [SIZE, CHECK, QUALIFY, ENDURE, "honesty check", "watch --textfile metrics.prom"];
        let stacks =
            ["image a d", "image a d; rm a/image", "image a b; image b d", "image a b; overlay $PWD/b d"];
        for (command, stack) in commands.into_iter().zip(stacks.into_iter().cycle()) {
            expect(&format!("image . a; {stack}; {fill}"), command, 2, "would grow by");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn the_page_cache_is_not_measured_as_the_disk() {
        let journaled = "mkdir d; truncate -s 1G i; mkfs.ext4 -q i; mount -o loop,data=journal i d";
        let random = format!("{ENDURE} --only random");
        expect(journaled, SIZE, 2, "ignores O_DIRECT");
        let (_, text) = run(journaled, "qualify --quick --phases matrix");
        assert!(text.contains("ignores O_DIRECT") && !text.contains("per second, written space"), "{text}");
        for (script, command, part) in [
            (
                journaled,
                random.as_str(),
                "no direct I/O: each write was buffered and synced, and reads were not",
            ),
            ("image . d", &random, "reads its file through the page cache"),
            ("image . d", &random, "The rates may be those of memory: the loop device"),
            ("image . d", SIZE, "reads its file through the page cache"),
        ] {
            let (_, text) = run(script, command);
            assert!(text.contains(part), "{script}; {command}: {text}");
        }
        let (_, text) = run("image . d; losetup --direct-io=on $(device d)", SIZE);
        assert!(text.contains("free space") && !text.contains("served the reads"), "{text}");
    }

    /// A busy machine can make the storage unfit instead.
    fn expect_doubt(script: &str, command: &str, part: &str) {
        let (code, text) = run(script, command);
        let is_not_fit = code != 0 && !text.contains("too few") && !text.contains(": fit");
        assert!(is_not_fit && text.contains(part), "{script}; {command}: {code}, {text}");
    }

    fn simulated_disk(settings: &[(&str, &str)]) -> (Layer, [tempfile::TempDir; 2]) {
        let dirs = [harness::test_support::memory_dir(), tempfile::tempdir().unwrap()];
        let mut options = Options::default();
        settings.iter().for_each(|(name, value)| options.set(name, value).unwrap());
        (Layer::mount(dirs[0].path(), dirs[1].path(), &options).unwrap(), dirs)
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_size_is_not_fit_by_the_page_cache_of_a_lower_layer() {
        let large =
            "mkdir a; truncate -s 5G i; mkfs.ext4 -q -E lazy_journal_init i; mount -o loop,noinit_itable i a";
        let direct = format!("{large}; losetup --direct-io=on $(device a)");
        expect(&format!("{large}; ln -s a d"), SIZE, 2, "could not tell whether the disk reads");
        expect(&format!("{direct}; fuse bindfs a d"), SIZE, 2, "the FUSE process writes and reads");
        expect(&format!("{direct}; ln -s a d"), SIZE, 0, "free space");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_journal_counts_like_the_data() {
        for command in [SIZE, CHECK, QUALIFY, ENDURE] {
            expect("memory m; journaled ext4 m d", command, 2, "with its journal on loop");
        }
        expect("memory m; journaled ext4 m a; image a d", "honesty check", 1, "which is in memory");
        expect("memory m; journaled xfs m d", "honesty check", 1, "which is in memory");
        let (_, text) = run("journaled ext4 . d", "honesty check");
        assert!(text.contains("with its journal on loop") && !text.contains("suspicious"), "{text}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn syncs_that_a_fuse_mount_drops_are_not_fit_in_any_command() {
        for command in [SIZE, CHECK, QUALIFY, ENDURE, "honesty check"] {
            expect_doubt("image . a; fuse_overlay a d ,fsync=0", command, "below the FUSE mount");
        }
        for script in [
            "image . a; fuse_overlay a b ,fsync=0; fuse bindfs b d",
            "image . a; fuse bindfs a b; fuse_overlay b c ,fsync=0; image c d",
        ] {
            expect_doubt(script, CHECK, "below the FUSE mount");
        }
        for script in [
            "memory m; fuse bindfs m d",
            "memory m; mkdir m/a,b; fuse bindfs m/a,b d",
            "memory m; mkdir a; fuse mergerfs $PWD/a:$PWD/m d",
        ] {
            expect(script, CHECK, 2, "which is in memory");
        }
        expect("image . a ,nobarrier; fuse_overlay a d", CHECK, 1, "Mounted with nobarrier");
        expect("memory m; fuse_overlay m a; image a d", CHECK, 2, "which is in memory");
        expect_doubt("image . d; rm image", CHECK, "is deleted, so a restart loses it");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn unknown_storage_is_doubted_only_if_its_syncs_cost_nothing() {
        for (share, is_doubted) in [("1", true), ("0", false)] {
            for stack in ["ln -s $l d", "image $l d", "journaled ext4 $l d", "fuse bindfs $l d"] {
                let (layer, _dirs) = &simulated_disk(&[("sync-latency", "2ms"), ("drop-syncs", share)]);
                let (_, text) = run(&format!("l={}; {stack}", layer.path().display()), CHECK);
                assert!(text.contains("Cannot tell whether syncs"), "{stack}: {text}");
                assert_eq!(text.contains("may wait for no device"), is_doubted, "{stack}: {text}");
            }
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_file_system_without_shared_maps_is_unfit() {
        let (script, cause) = ("mkdir a; fuse bindfs -o direct_io a d", "refuses a shared mmap");
        for command in [SIZE, CHECK, ENDURE, QUALIFY, "check --find-nodes --duration 2s"] {
            expect(script, command, 1, cause);
        }
        let mergerfs =
            |cache| format!("mkdir a; fuse mergerfs -o minfreespace=1M,cache.files={cache} $PWD/a d");
        expect(&mergerfs("off"), CHECK, 1, cause);
        let (_, text) = run(&mergerfs("partial"), CHECK);
        assert!(text.contains("Graven: ") && !text.contains("cannot start"), "{text}");

        let member =
            format!("{script}; {:?} --data-dir d/data {ANY_PORTS}", harness::test_support::server_binary());
        let (_, text) = run(&member, "--version");
        assert!(text.contains(cause) && !text.contains("ulimit"), "{text}");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn a_file_system_that_discards_the_data_is_unfit() {
        let script = "mkdir a; fuse mergerfs -o minfreespace=1M,cache.files=partial,nullrw=true $PWD/a d";
        expect(script, CHECK, 1, "cannot read a file that it writes");
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn the_limit_of_a_cgroup_is_the_cause_only_if_it_is_reached() {
        let (layer, _dirs) = &simulated_disk(&[("sync-latency", "80ms")]);
        let slow = format!("image {} d", layer.path().display());
        for (stack, writes, is_named) in [("image . d", 20, true), (slow.as_str(), 10_000, false)] {
            let script = format!(
                r#"{stack}; n=$(findmnt -no MAJ:MIN d); top=/sys/fs/cgroup; file=io.max; limit=wiops={writes}
                if [ -d $top/blkio ]; then top=$top/blkio; file=blkio.throttle.write_iops_device; limit={writes}; fi
                group=$(mktemp -d $top/graven-XXXXXX); trap 'echo $$ >$top/cgroup.procs; rmdir $group' EXIT
                echo $n $limit >$group/$file; echo $$ >$group/cgroup.procs"#
            );
            let (code, text) = run(&script, "check --nodes 500 --duration 6s");
            assert_eq!((code, text.contains("a cgroup limits this process")), (1, is_named), "{text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn the_announcement_does_not_name_the_host() {
        for command in [QUALIFY, ENDURE] {
            let (_, text) = run("hostname d; mkdir d", command);
            assert!(text.contains(" HOST") && !text.contains(" d:"), "{text}");
        }
    }

    #[test]
    #[ignore = "timed: run by .ci/run timed"]
    fn every_report_says_what_was_measured_and_not_on_which_host() {
        let out = tempfile::tempdir().unwrap();
        let [json, html] = ["secret.json", "secret.html"].map(|name| out.path().join(name));
        let script = r"hostname secret; image $'secret<xmp>\e[2J\xff' d";
        for command in [CHECK, QUALIFY, ENDURE] {
            let (_, terminal) = run(script, &format!("{command} --json {json:?} --html {html:?}"));
            let [json, html] = [&json, &html].map(|path| fs::read_to_string(path).expect(&terminal));
            for text in [&terminal, &json, &html] {
                assert!(text.contains("ext4 on loop"), "{text}");
                assert!(!text.contains("secret") && !text.contains('\x1b'), "{text}");
            }
            for part in [command, "firmware", "noinit_itable", "kernel", env!("CARGO_PKG_VERSION")] {
                assert!(json.contains(part) && html.contains(part), "{command}: {part}");
            }
            assert!(!html.contains("<xmp>"));
        }
        for command in [SIZE, "honesty check"] {
            let (_, text) = run(script, command);
            assert!(text.contains("stack ext4 on loop") && text.contains(command), "{text}");
        }
    }
}
