//! The power-cut test on a FUSE disk: an honest disk always passes, and dropped syncs are reported.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::mpsc;

use harness::test_size::sized;
use harness::test_support::{Port, TIMEOUT, wait_until};
use layer::{Cut, Layer, Options};
use tempfile::TempDir;

use crate::reserve_port;

fn honesty() -> Command {
    super::disk(&["honesty"])
}

/// A process that is killed when dropped.
struct Running {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Running {
    /// Starts the process and returns its first line of stdout.
    fn start(command: &mut Command) -> (Running, String) {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        if line.is_empty() {
            let mut output = String::new();
            child.stderr.take().unwrap().read_to_string(&mut output).unwrap();
            panic!("no stdout; stderr: {output}");
        }
        (Running { child, out }, line)
    }

    /// Waits for the exit. Returns the exit code and all remaining output.
    fn end(mut self) -> (Option<i32>, String) {
        let (mut output, mut errors) = (String::new(), String::new());
        self.out.read_to_string(&mut output).unwrap();
        self.child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
        (self.child.wait().unwrap().code(), output + &errors)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A disk that can lose power, and a witness on another disk.
struct Fixture {
    layer: Option<Layer>,
    witness: Option<Running>,
    address: String,
    /// Keeps `address` reserved while the witness restarts.
    _port: Port,
    mountpoint: TempDir,
    backing: TempDir,
    witness_dir: TempDir,
}

impl Fixture {
    fn new(settings: &[(&str, &str)]) -> Fixture {
        // `verify` also judges the file system, and that of the machine may have no journal.
        let (backing, mountpoint) = (harness::test_support::memory_dir(), tempfile::tempdir().unwrap());
        let witness_dir = tempfile::tempdir().unwrap();
        let (_port, address) = reserve_port();
        let mut fixture =
            Fixture { layer: None, witness: None, address, _port, mountpoint, backing, witness_dir };
        fixture.mount(settings);
        fixture.start_witness();
        fixture
    }

    fn mount(&mut self, settings: &[(&str, &str)]) {
        self.layer = None;
        let mut options = Options { volatile: Some(1 << 30), ..Options::default() };
        options.set("backing-sync", "no").unwrap();
        for (name, value) in settings {
            options.set(name, value).unwrap();
        }
        self.layer = Some(Layer::mount(self.backing.path(), self.mountpoint.path(), &options).unwrap());
    }

    fn layer(&self) -> &Layer {
        self.layer.as_ref().unwrap()
    }

    fn record(&self) -> PathBuf {
        self.witness_dir.path().join("record")
    }

    /// Starts or restarts the witness, always on the same port.
    fn start_witness(&mut self) {
        self.witness = None;
        let mut command = honesty();
        command.args(["witness", "--listen", &self.address, "--record"]).arg(self.record());
        self.witness = Some(Running::start(&mut command).0);
    }

    fn writer(&self, seed: u64) -> Command {
        let mut command = honesty();
        command.arg("write").arg(self.mountpoint.path()).args(["--witness", &self.address]);
        command.args(["--size", "32MiB", "--seed", &seed.to_string(), "--duration", "5m"]);
        command
    }

    /// Starts a writer and waits until the witness has recorded one of its writes, without which `verify` rejects the run.
    fn write(&self, seed: u64, args: &[&str]) -> Running {
        let (writer, line) = Running::start(self.writer(seed).args(args));
        assert!(line.contains("is writing"), "{line}");
        let ack = format!("ack {} ", line.split(' ').nth(1).unwrap());
        self.wait_for_record(&ack, 1);
        writer
    }

    /// Waits until `count` complete lines of the record start with `prefix`.
    fn wait_for_record(&self, prefix: &str, count: usize) {
        wait_until("the witness has recorded the writes", || {
            let record = fs::read_to_string(self.record()).unwrap();
            record
                .split_inclusive('\n')
                .filter(|line| line.starts_with(prefix) && line.ends_with('\n'))
                .count()
                >= count
        });
    }

    /// Writes until the power is cut after `syncs` more syncs. `drop_share` is the share of syncs that the disk drops.
    fn write_until_cut(&self, seed: u64, drop_share: Option<&str>, syncs: u64, cut: Cut) {
        let writer = self.write(seed, &[]);
        if let Some(share) = drop_share {
            self.layer().set("drop-syncs", share).unwrap();
        }
        self.layer().cut_after(syncs, cut, seed).unwrap();
        let (code, output) = writer.end();
        assert_eq!(code, Some(2), "{output}");
        assert!(output.contains("can still be verified"), "{output}");
        assert!(self.layer().cut_report().is_some());
    }

    fn verify(&self, dir: &Path, more: &[&str]) -> (Option<i32>, String) {
        let mut command = honesty();
        command.arg("verify").arg(dir).arg("--record").arg(self.record()).args(more);
        let Output { status, stdout, stderr } = command.output().unwrap();
        (status.code(), String::from_utf8(stdout).unwrap() + &String::from_utf8(stderr).unwrap())
    }

    /// Verifies the backing directory, which holds the data that survived the cut.
    fn after_cut(&self) -> (Option<i32>, String) {
        self.verify(self.backing.path(), &[])
    }

    fn wait_for_syncs(&self, more: u64) {
        let counted = || {
            let counted = self.layer().counted();
            counted.syncs + counted.durable_writes
        };
        let goal = counted() + more;
        wait_until("the writer has synced", || counted() >= goal);
    }
}

#[test]
fn an_honest_disk_always_passes() {
    for cut in [Cut::Lost, Cut::Reordered, Cut::Torn, Cut::Nothing] {
        for seed in harness::test_size::seeds(sized(1..2, 1..3)) {
            let fixture = Fixture::new(&[]);
            let syncs = 37 + 211 * seed % 1500;
            fixture.write_until_cut(seed, None, syncs, cut);
            let (code, output) = fixture.after_cut();
            assert_eq!(code, Some(0), "{cut:?}, seed {seed}, {syncs} syncs: {output}");
            assert!(output.contains("honest: all acknowledged"), "{output}");
        }
    }
}

#[test]
fn reports_the_writes_lost_by_dropped_syncs() {
    for (cut, word) in [(Cut::Lost, "lost"), (Cut::Torn, "torn"), (Cut::Reordered, "reordered")] {
        for seed in 1..=sized(1, 2) {
            let fixture = Fixture::new(&[]);
            fixture.write_until_cut(seed, Some("1"), 600, cut);
            let json = fixture.witness_dir.path().join("found.json");
            let (code, output) = fixture.verify(fixture.backing.path(), &["--json", json.to_str().unwrap()]);
            assert_eq!(code, Some(1), "{cut:?}, seed {seed}: {output}");
            let verdict = output.lines().find(|line| line.starts_with("lies: ")).unwrap();
            assert!(verdict.contains(word), "{output}");
            let shown =
                output.lines().find(|line| line.contains(": write ") && line.contains("acknowledged at"));
            let shown = shown.unwrap_or_else(|| panic!("{output}"));
            assert!(
                shown.contains(" at ") && shown.contains("bytes") && shown.contains("; found "),
                "{shown}"
            );

            // Each finding points to bytes that really differ from the acknowledged write.
            let found: serde_json::Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
            assert_eq!(found["honest"], false);
            let findings = found["verdict"]["findings"].as_array().unwrap();
            assert!(findings.len() > 10, "{}", findings.len());
            for finding in findings.iter().filter(|finding| finding["kind"] == "lost") {
                let path = fixture
                    .backing
                    .path()
                    .join("graven-disk.honesty")
                    .join(finding["file"].as_str().unwrap());
                let at = usize::try_from(finding["offset"].as_u64().unwrap()).unwrap();
                let bytes = fs::read(path).unwrap_or_default();
                let sequence = bytes.get(at + 36..at + 44).map(|b| u64::from_le_bytes(b.try_into().unwrap()));
                assert_ne!(sequence, finding["sequence"].as_u64(), "{finding}");
            }
        }
    }
}

#[test]
fn detects_one_dropped_sync_in_fifty() {
    let found = (1..=40).any(|seed| {
        let fixture = Fixture::new(&[]);
        fixture.write_until_cut(seed, Some("0.02"), 1500, Cut::Lost);
        fixture.after_cut().0 == Some(1)
    });
    assert!(found, "within 40 cuts");
}

/// Even the run directory is lost. That counts as dishonest only if the same file system is mounted again.
#[test]
fn detects_a_disk_that_lost_everything() {
    let mut fixture = Fixture::new(&[("drop-syncs", "1")]);
    fixture.write_until_cut(3, None, 200, Cut::Lost);
    fixture.layer = None;
    let (code, output) = fixture.after_cut();
    assert_eq!(code, Some(2), "a different location: {output}");
    assert!(output.contains("mount the disk there"), "{output}");
    fixture.mount(&[]);
    let (code, output) = fixture.verify(fixture.mountpoint.path(), &[]);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("the run's directory is missing"), "{output}");
}

#[test]
fn killing_the_writer_loses_nothing() {
    let fixture = Fixture::new(&[]);
    let mut writer = fixture.write(5, &[]);
    fixture.wait_for_syncs(300);
    writer.child.kill().unwrap();
    drop(writer);
    // All data is present, but may be only in memory, because no power was cut.
    let (code, output) = fixture.verify(fixture.mountpoint.path(), &["--clean"]);
    assert_eq!(code, Some(2), "{output}");
    assert!(output.contains("no power cut was detected"), "{output}");
    let (code, output) = fixture.verify(fixture.mountpoint.path(), &["--no-reboot"]);
    assert_eq!(code, Some(0), "{output}");
    // The files stay until `--clean` is given.
    let again = fixture.write(6, &["--clean"]);
    fixture.wait_for_syncs(50);
    drop(again);
    let rejected = fixture.writer(7).output().unwrap();
    assert_eq!(rejected.status.code(), Some(2));
    assert!(String::from_utf8(rejected.stderr).unwrap().contains("holds an earlier run"));
    assert_eq!(fixture.verify(fixture.mountpoint.path(), &["--clean", "--no-reboot"]).0, Some(0));
    assert_eq!(fs::read_dir(fixture.mountpoint.path()).unwrap().count(), 0, "nothing is left behind");
}

/// A proxy for one connection to the witness. It reports the connection, and forwards nothing until `run_dir` exists.
fn delayed(witness: &str, run_dir: PathBuf) -> (String, mpsc::Receiver<()>) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let witness = witness.to_owned();
    let (sender, dialed) = mpsc::channel();
    std::thread::spawn(move || {
        let (near, _) = listener.accept().unwrap();
        let far = TcpStream::connect(witness).unwrap();
        sender.send(()).unwrap();
        wait_until("the first writer has created its directory", || run_dir.exists());
        let pass = |mut from: TcpStream, mut to: TcpStream| {
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut from, &mut to);
                let _ = to.shutdown(std::net::Shutdown::Both);
            })
        };
        pass(near.try_clone().unwrap(), far.try_clone().unwrap());
        pass(far, near);
    });
    (address, dialed)
}

/// The disk rolls back to an intact state of the previous run.
#[test]
fn detects_a_rollback_to_an_earlier_run() {
    let fixture = Fixture::new(&[]);
    let writer = fixture.write(15, &[]);
    fixture.wait_for_syncs(200);
    drop(writer);
    fixture.layer().set("drop-syncs", "1").unwrap();
    let writer = fixture.write(16, &["--clean"]);
    fixture.layer().cut_after(300, Cut::Lost, 16).unwrap();
    writer.end();
    let json = fixture.witness_dir.path().join("found.json");
    let (code, output) = fixture.verify(fixture.backing.path(), &["--json", json.to_str().unwrap()]);
    assert_eq!(code, Some(1), "{output}");
    assert!(output.contains("lies: the whole directory is older than run"), "{output}");
    let found: serde_json::Value = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
    assert_eq!(found["honest"], false);
    assert_eq!(found["host"], "HOST");
    assert!(found["setup"]["kernel"].is_string(), "{found}");
    // A user who rolled the disk back on purpose names the earlier run, which verifies as intact.
    let run = found["run"].as_str().unwrap();
    let (code, output) = fixture.verify(fixture.backing.path(), &["--run", run]);
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert!(output.starts_with(&format!("run {run} on {}, /", host.trim())), "{output}");
    assert_eq!(code, Some(0), "{output}");
}

#[test]
fn reports_a_file_that_cannot_be_opened() {
    let fixture = Fixture::new(&[]);
    let writer = fixture.write(17, &[]);
    fixture.wait_for_syncs(200);
    drop(writer);
    let file = fixture.backing.path().join("graven-disk.honesty/in-place-fsync.0000000000");
    fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink(&file, &file).unwrap();
    let (code, output) = fixture.after_cut();
    assert_eq!(code, Some(1), "{output}");
    assert!(
        output.contains("unreadable: in-place-fsync.0000000000 at 0") && output.contains("cannot be opened"),
        "{output}"
    );
    let verdict = output.lines().last().unwrap();
    assert!(verdict.starts_with("lies: ") && verdict.ends_with(" unreadable"), "{output}");
}

/// The witness rejects malformed input or closes the connection, and keeps running.
#[test]
fn the_witness_survives_malformed_input() {
    let fixture = Fixture::new(&[]);
    let long = vec![b'x'; 100_000];
    for output in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\0\xff\n\n\n", b"", &long, b"graven-disk-witness 1 ~00000000\n"]
    {
        let mut stream = TcpStream::connect(&fixture.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let _ = stream.write_all(output);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        assert!(
            response.is_empty() || response.starts_with(b"no "),
            "{}",
            String::from_utf8_lossy(&response)
        );
    }
    fixture.write_until_cut(10, None, 100, Cut::Lost);
    assert_eq!(fixture.after_cut().0, Some(0));
}

#[test]
fn invalid_requests_give_one_error_line_and_write_nothing() {
    let fixture = Fixture::new(&[]);
    let (dir, record) = (fixture.mountpoint.path().to_str().unwrap(), fixture.record());
    let (record, witness_dir) = (record.to_str().unwrap(), fixture.witness_dir.path().to_str().unwrap());
    let address = fixture.address.as_str();
    let garbage = format!("{witness_dir}/garbage");
    fs::write(&garbage, "no record").unwrap();
    let (_port, closed) = reserve_port();
    for (arguments, expected) in [
        (&["write", "/nowhere", "--witness", address][..], "/nowhere cannot be used"),
        (&["write", "/dev/null", "--witness", address], "is not a directory"),
        (&["write", "/proc", "--witness", address], "/proc"),
        (&["write", dir, "--witness", &closed], "honesty witness` there first"),
        (&["write", dir, "--witness", "nonsense"], "--witness nonsense"),
        (&["write", dir, "--witness", address, "--size", "1MiB"], "--size is too small"),
        (&["write", dir, "--witness", address, "--size", "900TiB"], "has too little space"),
        (&["write", dir, "--witness", address, "--size", "many"], "--size"),
        (&["write", dir], "--witness"),
        (&["witness", "--listen", "127.0.0.1:1:x", "--record", record], "--listen"),
        (&["witness", "--listen", "127.0.0.1:0", "--record", record], "is in use"),
        (&["witness", "--listen", "127.0.0.1:0", "--record", &garbage], "is not a witness's record"),
        (&["witness", "--listen", "127.0.0.1:0", "--record", "/nowhere/record"], "cannot be written"),
        (&["verify", dir, "--record", &garbage], "is not a witness's record"),
        (&["verify", dir, "--record", "/nowhere/record"], "cannot be read"),
        (&["verify", dir, "--record", record], "has no run in that directory"),
        (&["verify", dir, "--record", record, "--run", "7"], "has no run"),
        (&["verify", dir, "--witness", &closed], "--witness"),
        (&["verify", dir], "--record"),
        (&["verify", "/nowhere", "--record", record], "/nowhere cannot be used"),
        (&["verify", dir, "--record", record, "--json", "/nowhere/x.json"], "--json"),
        (&["nothing"], "nothing"),
    ] {
        let out = honesty().args(arguments).output().unwrap();
        let output = String::from_utf8(out.stderr).unwrap();
        assert_eq!((out.status.code(), output.lines().count()), (Some(2), 1), "{arguments:?}: {output}");
        assert!(output.contains(expected), "{arguments:?}: {output}");
        assert!(out.stdout.is_empty());
    }
    assert_eq!(fs::read_dir(fixture.mountpoint.path()).unwrap().count(), 0);
    assert_eq!(fs::read_to_string(&garbage).unwrap(), "no record");
}

mod long {
    use super::*;

    /// `write --clean` does all its checks before it removes the earlier run.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_rejected_write_keeps_the_earlier_run() {
        let fixture = Fixture::new(&[]);
        let writer = fixture.write(11, &[]);
        fixture.wait_for_syncs(100);
        drop(writer);
        let (_port, closed) = reserve_port();
        let unreachable = ["--witness", &closed];
        let oversized = ["--witness", &fixture.address, "--size", "900TiB"];
        for (args, expected) in
            [(&unreachable[..], "honesty witness` there first"), (&oversized[..], "has too little space")]
        {
            let mut command = honesty();
            command.arg("write").arg(fixture.mountpoint.path()).arg("--clean").args(args);
            let rejected = command.output().unwrap();
            let output = String::from_utf8(rejected.stderr).unwrap();
            assert!(rejected.status.code() == Some(2) && output.contains(expected), "{output}");
            let (code, output) = fixture.verify(fixture.mountpoint.path(), &["--no-reboot"]);
            assert_eq!(code, Some(0), "{output}");
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_writer_locks_its_run_directory() {
        let fixture = Fixture::new(&[]);
        // The second writer finds no run directory, but its handshake ends only after the first writer has
        // created one.
        let (slow, dialed) = delayed(&fixture.address, fixture.mountpoint.path().join("graven-disk.honesty"));
        let mut late = honesty();
        late.arg("write").arg(fixture.mountpoint.path()).args(["--witness", &slow, "--size", "32MiB"]);
        let late = late.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        dialed.recv_timeout(TIMEOUT).unwrap();
        let writer = fixture.write(13, &[]);
        fixture.wait_for_syncs(100);

        let rejected = late.wait_with_output().unwrap();
        let output = String::from_utf8(rejected.stderr).unwrap();
        assert!(rejected.status.code() == Some(2) && output.contains("is in use by another"), "{output}");
        // `write --clean` and `verify` also reject a directory that is in use.
        let rejected = fixture.writer(14).arg("--clean").output().unwrap();
        let output = String::from_utf8(rejected.stderr).unwrap();
        assert!(rejected.status.code() == Some(2) && output.contains("is in use by another"), "{output}");
        let (code, output) = fixture.verify(fixture.mountpoint.path(), &[]);
        assert!(code == Some(2) && output.contains("is in use by another"), "{output}");
        // The first writer is unaffected.
        fixture.wait_for_syncs(100);
        drop(writer);
        let (code, output) = fixture.verify(fixture.mountpoint.path(), &["--no-reboot"]);
        assert_eq!(code, Some(0), "{output}");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_unreachable_witness_ends_the_run() {
        let mut fixture = Fixture::new(&[]);
        let writer = fixture.write(9, &["--patience", "300ms"]);
        fixture.wait_for_syncs(100);
        fixture.witness = None;
        let (code, output) = writer.end();
        assert_eq!(code, Some(2), "{output}");
        assert!(output.contains("is unreachable"), "{output}");
        let (code, output) = fixture.verify(fixture.mountpoint.path(), &["--no-reboot"]);
        assert_eq!(code, Some(0), "the acknowledged writes exist: {output}");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_run_survives_witness_restarts() {
        let mut fixture = Fixture::new(&[]);
        let writer = fixture.write(8, &[]);
        for _ in 0..3 {
            fixture.wait_for_syncs(200);
            fixture.start_witness();
        }
        fixture.wait_for_syncs(200);
        fixture.wait_for_record("ack ", 401);
        fixture.layer().cut_after(100, Cut::Lost, 8).unwrap();
        let (code, output) = writer.end();
        assert_eq!(code, Some(2), "{output}");
        // After a restart no late ack can change the record between the two verifications.
        fixture.start_witness();
        let (code, output) = fixture.after_cut();
        assert_eq!(code, Some(0), "{output}");
        let again = honesty()
            .arg("verify")
            .arg(fixture.backing.path())
            .args(["--witness", &fixture.address])
            .output()
            .unwrap();
        // Other tests change the disk's fill level.
        let without_disk =
            |text: &str| String::from_iter(text.lines().filter(|line| !line.starts_with("Disk: ")));
        assert_eq!(
            without_disk(&String::from_utf8(again.stdout).unwrap()),
            without_disk(&output),
            "the downloaded record gives the same result"
        );
        let acknowledged: u64 =
            output.split(": ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        assert!(acknowledged > 400, "{output}");
    }
}
