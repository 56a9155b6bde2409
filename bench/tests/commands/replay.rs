//! `record` and `replay`, and the loads of `graven-compare` that restart members.

use std::collections::HashSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use harness::test_support::{memory_dir, server_binary};
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::graven_member;
use crate::fake::watch::Fault;
use crate::fake::{Fake, Faults};
use crate::{assert_error, command, graven_compare, measured, rejected, send_ctrl_c, text};

/// A key and its value. `None` is a deletion.
type Change = (String, Option<String>);

const VALUE: &str = "the quick brown fox jumps over the lazy dog";

fn history() -> Vec<Change> {
    [("/a", Some("first")), ("/b", Some("second")), ("/a", Some(VALUE)), ("/b", None)]
        .map(|(key, value)| (key.to_owned(), value.map(str::to_owned)))
        .into()
}

fn encode(changes: &[Change]) -> Vec<u8> {
    let encode = |(key, value): &Change| {
        let (kind, value) = (u8::from(value.is_none()), value.as_deref().unwrap_or_default());
        let lengths = [key.len(), value.len()].map(|length| (length as u32).to_le_bytes());
        [&[kind], lengths.as_flattened(), key.as_bytes(), value.as_bytes()].concat()
    };
    changes.iter().flat_map(encode).collect()
}

fn decode(path: &Path) -> Vec<Change> {
    decode_bytes(&fs::read(path).unwrap())
}

/// Each byte is one character.
fn decode_bytes(compressed: &[u8]) -> Vec<Change> {
    let bytes = zstd::decode_all(compressed).unwrap();
    let (mut rest, mut changes) = (&bytes[..], Vec::new());
    while let Some(header) = rest.split_off(..9) {
        let [key, value] = [1, 5].map(|at| {
            let length = u32::from_le_bytes(header[at..at + 4].try_into().unwrap());
            String::from_iter(rest.split_off(..length as usize).unwrap().iter().copied().map(char::from))
        });
        changes.push((key, (header[0] == 0).then_some(value)));
    }
    changes
}

fn write_history(dir: &TempDir) -> PathBuf {
    let path = dir.path().join("history");
    fs::write(&path, encode(&history())).unwrap();
    path
}

/// A cluster of one member.
struct Store {
    child: Child,
    endpoint: String,
    dir: TempDir,
}

impl Store {
    fn start() -> Store {
        let (dir, mut cluster) = (memory_dir(), command(&["cluster", "--members", "1", "--server"]));
        cluster.arg(server_binary()).arg("--dir").arg(dir.path());
        let mut child = cluster.stdout(Stdio::piped()).spawn().unwrap();
        let endpoint = BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Store { child, endpoint, dir }
    }

    fn replay(&self, file: &Path, copies: &str, clients: &str) {
        let mut replay = command(&["replay", "--seed=1", "--endpoints", &self.endpoint]);
        replay.args(["--copies", copies, "--clients", clients]).arg(file);
        measured(replay, 0);
    }

    fn record(&self, more: &[&str]) -> PathBuf {
        let path = self.dir.path().join("recording");
        let mut record = command(&["record", "--endpoints", &self.endpoint, "--duration", "0"]);
        let output = record.args(more).arg(&path).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        path
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        send_ctrl_c(&self.child);
        let _ = self.child.wait();
    }
}

#[test]
fn a_replay_of_a_recording_makes_the_same_changes() {
    let in_first_copy = |changes: Vec<Change>| -> Vec<Change> {
        changes.into_iter().map(|(key, value)| (format!("/graven-bench/copy-0000:{key}"), value)).collect()
    };
    let (first, second) = (Store::start(), Store::start());
    first.replay(&write_history(&first.dir), "1", "1");
    let recording = first.record(&["--from-revision", "1"]);
    assert_eq!(decode(&recording), in_first_copy(history()));
    second.replay(&recording, "1", "1");
    assert_eq!(decode(&second.record(&["--from-revision", "1"])), in_first_copy(decode(&recording)));
}

#[test]
fn a_recording_is_private_and_has_random_bytes_for_secrets() {
    let store = Store::start();
    let keys = ["/registry/secrets/a/b", "/other-prefix/secrets/a/b", "/vault/a", "/registry/pods/a/b"];
    let file = store.dir.path().join("history");
    fs::write(&file, encode(&keys.map(|key| (key.to_owned(), Some(VALUE.to_owned()))))).unwrap();
    store.replay(&file, "1", "1");
    let flags = ["--uncompressed-prefixes", "/none/, /graven-bench/copy-0000:/vault/"];
    let saved_keys = store.record(&flags);
    assert_eq!(saved_keys.metadata().unwrap().mode() & 0o777, 0o600);
    let record = || command(&["record", "--duration", "0", "--endpoints", &store.endpoint]);
    assert_error(&record().arg(&saved_keys).output().unwrap(), "give the name of a new file");
    let saved_changes = record().args(flags).args(["--from-revision", "1", "-"]).output().unwrap();
    for changes in [decode(&saved_keys), decode_bytes(&saved_changes.stdout)] {
        let values = Vec::from_iter(changes.into_iter().map(|(key, value)| (key, value.unwrap())));
        for (key, value) in &values {
            assert_eq!(
                (value.chars().count(), value == VALUE),
                (VALUE.len(), key.contains("/pods/")),
                "{key}"
            );
        }
        assert_eq!(values.iter().map(|(_, value)| value).collect::<HashSet<_>>().len(), keys.len());
    }
}

#[test]
fn copies_keep_the_order_of_each_key_and_share_no_text() {
    let store = Store::start();
    let file = write_history(&store.dir);
    // The second replay continues after the copies of the first.
    (0..2).for_each(|_| store.replay(&file, "2", "8"));
    let values: Vec<String> =
        decode(&store.record(&[])).into_iter().map(|(_, value)| value.unwrap()).collect();
    assert_eq!((values.len(), values[0].as_str()), (4, VALUE));
    assert!(values.iter().all(|value| value.len() == VALUE.len()), "{values:?}");
    let parts: Vec<&[u8]> = values.iter().flat_map(|value| value.as_bytes().windows(6)).collect();
    assert_eq!(parts.iter().collect::<HashSet<_>>().len(), parts.len(), "{values:?}");
}

#[test]
fn names_the_file_and_the_offset_of_a_truncated_recording() {
    let (dir, bytes) = (memory_dir(), encode(&history()));
    let path = dir.path().join("truncated").display().to_string();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let expected = format!("{path}: offset {}: the recording is truncated", encode(&history()[..3]).len());
    let error = rejected(&["replay", &path]);
    assert!(error.contains(&expected), "{error}");
}

#[test]
fn names_the_cause_for_a_file_that_is_no_recording() {
    let (dir, compressed) = (memory_dir(), zstd::encode_all(&encode(&history())[..], 1).unwrap());
    let path = dir.path().join("foreign").display().to_string();
    let cases: [(&[u8], &str); 5] = [
        (b"", "the recording is empty"),
        (b"{}\n", "give a file of `graven-bench record`"),
        (&[0; 4096], "give a file of `graven-bench record`"),
        (&zstd::encode_all(&b"text"[..], 1).unwrap(), "give a file of `graven-bench record`"),
        (&compressed[..compressed.len() - 1], "the recording is truncated"),
    ];
    for (bytes, cause) in cases {
        fs::write(&path, bytes).unwrap();
        let error = rejected(&["replay", &path]);
        assert!(error.contains(&path) && error.contains(cause), "{error}");
    }
}

/// Records the whole history of a fake whose watch has a fault in its second response.
fn record_with_fault(fault: Fault, code: i32) -> (Vec<Change>, String) {
    let (dir, fake) = (memory_dir(), Fake::start(Faults { watch: Some((fault, 120)), ..Faults::default() }));
    puts(150).iter().for_each(|(key, _)| fake.put(key));
    let path = dir.path().join("recording");
    let mut record = command(&["record", "--from-revision", "1", "--duration", "0", "--endpoints"]);
    let output = record.arg(fake.address.to_string()).arg(&path).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    (decode(&path), text(&output.stderr))
}

fn puts(count: usize) -> Vec<Change> {
    (0..count).map(|number| (format!("/{number}"), Some(String::new()))).collect()
}

#[test]
fn record_continues_after_a_lost_watch_without_a_gap() {
    let (changes, stderr) = record_with_fault(Fault::StreamEnds, 0);
    assert!(stderr.contains("reconnecting to continue after revision 101"), "{stderr}");
    assert_eq!(changes, puts(150));
}

#[test]
fn record_ends_at_a_compaction_and_keeps_the_earlier_changes() {
    let (changes, stderr) = record_with_fault(Fault::Canceled, 2);
    assert!(stderr.contains("are compacted; the recording ends early, at revision 101"), "{stderr}");
    assert_eq!(changes, puts(100));
}

/// Compares two clusters with a relay between their members. Returns the first turn and stdout.
fn compare_clusters(line: &str, more: &[&str]) -> (Value, String) {
    let dir = memory_dir();
    let mut compare = graven_compare(&["--a", line, "--b", line]);
    compare.args("--members 3 --rounds 1 --retries 0 --probe 50ms --round-trip 2ms".split(' '));
    compare.args(more).arg("--dir").arg(dir.path());
    let (document, output) = measured(compare, 0);
    (document["turns"][0].clone(), text(&output.stdout))
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn compare_reports_the_bytes_of_a_replay() {
        let dir = memory_dir();
        let file = write_history(&dir);
        let (turn, stdout) =
            compare_clusters(&graven_member(), &["--replay", file.to_str().unwrap(), "--copies", "1"]);
        let key = "/graven-bench/copy-0000:/a".len();
        assert_eq!(turn["bytes"]["payload"], 4 * key + "first".len() + "second".len() + VALUE.len());
        assert_eq!(turn["bytes"]["live"], key + VALUE.len());
        assert!(turn["bytes"]["sent"].as_u64().unwrap() > 0, "{turn}");
        assert!(stdout.contains("stored per byte"), "{stdout}");
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn compare_reports_each_failure_of_a_leader() {
        let line = format!("{} {{flags}} --wal-segment-bytes=4194304", server_binary().display());
        let (turn, stdout) =
            compare_clusters(&line, &["--loads", "leader-killed", "--failures", "1", "--key-space", "10"]);
        let [failover] = &turn["failovers"].as_array().unwrap()[..] else { panic!("{turn}") };
        assert_eq!(
            (failover["name"].as_str(), failover["clients"].as_u64()),
            (Some("leader-killed"), Some(16))
        );
        // An election and a put each take a round trip. A relay can only be slower than its setting.
        assert!(failover["gap_us"].as_f64().unwrap() >= 2000.0, "{failover}");
        assert!(
            failover["longest_us"].as_f64().unwrap() >= 2000.0 && failover["failed"].is_u64(),
            "{failover}"
        );
        assert!(stdout.contains("time without a write"), "{stdout}");
    }
}
