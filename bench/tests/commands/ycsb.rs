//! `ycsb` on both targets, and `--batch` on a cluster. The unit tests check the distributions.

use std::fs;

use harness::test_support::memory_dir;

use crate::engine::on_engine;
use crate::fake::{Fake, Faults};
use crate::{assert_error, counts, failures, load_line, measured};

const SMALL: &str = "--total 200 --key-space 30 --clients 4 -p fieldlength=3 -p maxscanlength=5";

fn names(document: &serde_json::Value) -> Vec<String> {
    counts(document).into_iter().filter(|(_, count)| *count > 0).map(|(name, _)| name).collect()
}

#[test]
fn runs_each_workload_on_the_engine_and_on_a_cluster() {
    let (dir, fake) = (memory_dir(), Fake::start(Faults::default()));
    for (workload, kinds) in [
        ("a", &["read", "update"][..]),
        ("a --batch 40", &["read", "update"]),
        ("b", &["read", "update"]),
        ("c", &["read"]),
        ("d", &["read", "insert"]),
        ("e", &["insert", "scan"]),
        ("f", &["read", "read-modify-write"]),
    ] {
        let line = format!("ycsb {workload} {SMALL}");
        for command in [on_engine(dir.path(), &line), load_line(&fake, &line)] {
            let (document, _) = measured(command, 0);
            assert_eq!(
                (names(&document), &document["results"]["requests"]),
                (Vec::from_iter(kinds.iter().map(|it| it.to_string())), &200.into()),
                "{line}"
            );
        }
    }
}

#[test]
fn a_scan_that_lacks_a_key_is_a_wrong_response() {
    let fake = Fake::start(Faults { hides_key: true, ..Faults::default() });
    let (document, _) = measured(load_line(&fake, &format!("ycsb e {SMALL}")), 1);
    assert_eq!(failures(&document)[0].0, "wrong response: a key that was written is missing");
}

#[test]
fn a_property_file_gives_the_same_load_however_it_is_saved() {
    let (dir, out) = (memory_dir(), memory_dir());
    let text = "# Mine\nworkload=site.ycsb.workloads.CoreWorkload\nrecordcount = 20 \noperationcount=40\n\n\
        readproportion=0\nupdateproportion=0\nscanproportion=1\nrequestdistribution=Zipfian\nfieldcount=2\n";
    let utf16 = Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
    let path = out.path().join("mine");
    let run = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let mut command = on_engine(dir.path(), "ycsb");
        command.arg(&path);
        command
    };
    for bytes in [text.into(), format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(), utf16] {
        let (document, _) = measured(run(&bytes), 0);
        let load = &document["load"];
        assert_eq!(counts(&document), [("scan".to_owned(), 40)]);
        assert_eq!(
            [&load["key_space"], &load["value_bytes"], &load["distribution"]].map(ToString::to_string),
            ["20", "\"200\"", "\"zipf\""]
        );
    }
    assert_error(&run(b"").output().unwrap(), "has no properties");
    assert_error(&run(text.as_bytes()).arg("--json").arg(&path).output().unwrap(), "--json");
}

#[test]
fn batches_on_a_cluster_are_transactions_within_etcds_limit() {
    let fake = Fake::start(Faults::default());
    let (document, _) = measured(load_line(&fake, "mixed --batch 5 --total 50 --key-space 20"), 0);
    assert_eq!(
        (names(&document), &document["load"]["details"]),
        (vec!["range".to_owned(), "put".to_owned()], &"50 % reads, batches of 5".into())
    );
    assert_error(&load_line(&fake, "put --batch 129").output().unwrap(), "--batch 129");
    assert_error(&load_line(&fake, "put --write 1MiB").output().unwrap(), "--write");
}

#[test]
fn an_applications_key_with_a_name_like_ycsbs_stops_the_load() {
    let fake = Fake::start(Faults::default());
    fake.put("user7");
    let output = load_line(&fake, "ycsb a -p insertorder=ordered --key-space 10").output().unwrap();
    assert_error(&output, "\"user7\" is not from graven-bench");
}
