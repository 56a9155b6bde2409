//! The KV loads and `login`: the counts, the detected violations, stalls and lost servers.

use harness::test_support::{memory_dir, poll};
use serde_json::Value;

use crate::fake::{Fake, Faults};
use crate::{command, failures, in_parallel, interrupt_load, load, load_line, measured, rejected, text};

fn micros(document: &Value, which: &str) -> f64 {
    document["results"]["latency"][which].as_f64().unwrap()
}

/// Failed logins are classified by the server's error message.
#[test]
fn logs_in_with_right_and_wrong_passwords() {
    let fake = Fake::start(Faults { requires_token: true, ..Faults::default() });
    let user = ["login", "--user", "root:right:one", "--total", "50", "--clients", "4"];
    let (document, _) = measured(load(&fake, &user), 0);
    assert_eq!((&document["results"]["requests"], failures(&document).len()), (&50.into(), 0));
    let (document, _) = measured(load(&fake, &[&user[..], &["--wrong"]].concat()), 0);
    let kinds = &document["results"]["kinds"];
    let intervals = kinds[0]["timeline"]["intervals"].as_array().unwrap();
    let count: u64 = intervals.iter().map(|interval| interval["count"].as_u64().unwrap()).sum();
    assert_eq!((kinds[0]["name"].as_str(), count), (Some("compared"), 50), "{kinds}");
    let output = load(&fake, &["login"]).output().unwrap();
    assert!(text(&output.stderr).contains("--user NAME:PASSWORD"), "{}", text(&output.stderr));
}

/// Reads of missing keys are cheap, so the output must point them out.
#[test]
fn reports_reads_of_missing_keys() {
    let fake = Fake::start(Faults::default());
    let loads: [&[&str]; 4] = [
        &["range", "--key-space", "777"],
        &["mixed", "--reads", "100"],
        &["txn-mixed", "--reads", "100", "--operations", "2"],
        &["watch-get", "--watchers", "2", "--watched-keys", "2", "--streams", "1"],
    ];
    for load_arguments in loads {
        let (document, output) = measured(load(&fake, &[load_arguments, &["--total", "50"]].concat()), 0);
        let stdout = text(&output.stdout);
        assert!(
            stdout.contains("counted: 50 of the reads found no key: --fill puts"),
            "{load_arguments:?}: {stdout}"
        );
        assert_eq!(document["results"]["counts"][0]["count"], 50, "{load_arguments:?}");
    }
    let (_, output) = measured(load(&fake, &["range", "--fill", "--key-space", "50", "--total", "50"]), 0);
    assert!(!text(&output.stdout).contains("found no key"), "{}", text(&output.stdout));
}

#[test]
fn threads_share_the_work_and_keys_are_filled_before_they_are_read() {
    let fake = Fake::start(Faults::default());
    let arguments =
        ["range", "--fill", "--key-space", "300", "--threads", "3", "--connections", "4", "--clients", "7"];
    let (document, _) = measured(load(&fake, &[&arguments[..], &["--total", "1000"]].concat()), 0);
    assert_eq!(document["results"]["requests"], 1000);
    assert_eq!((fake.keys().len(), fake.request_count()), (300, 1300));
}

#[test]
fn verifies_the_values_that_the_load_has_written_and_no_others() {
    for (line, has_own_values) in [
        ("range --fill", true),
        ("mixed", true),
        ("mixed key- --prefix --limit 3", true),
        ("txn-mixed --reads 50 --operations 2", true),
        ("range", false),
        ("range key- --prefix", false),
        ("mixed --keys-only", false),
        ("mixed --value-size pods", false),
    ] {
        for changes_values in [false, true] {
            let fake = Fake::start(Faults { changes_values, ..Faults::default() });
            (0..4).for_each(|number| fake.put(&format!("key-{number:012}")));
            let is_wrong = changes_values && has_own_values;
            let (document, _) =
                measured(load_line(&fake, &format!("{line} --key-space 5 --total 40")), is_wrong.into());
            assert!(
                failures(&document).iter().all(|(what, _)| what.ends_with("than were written to its key")),
                "{line}"
            );
        }
    }
}

#[test]
fn json_html_and_hdr_files_agree() {
    let fake = Fake::start(Faults::default());
    let dir = memory_dir();
    let [html, hdr] = ["load.html", "load.hdr"].map(|name| dir.path().join(name));
    let pid = std::process::id().to_string();
    let mut command = load(&fake, &["mixed", "--total", "2000", "--clients", "8", "--pid", &pid]);
    command.arg("--html").arg(&html).arg("--hdr").arg(&hdr);
    let (document, _) = measured(command, 0);
    assert_eq!(
        (&document["format"], &document["version"], &document["kind"]),
        (&"graven-bench".into(), &1.into(), &"load".into())
    );
    assert_eq!(document["ending"], "complete");
    let process = &document["results"]["process"];
    // Without a warm-up the measurement starts at once. The monitored process is the test itself.
    assert!(process["rss_anon_bytes"].as_u64().unwrap() > 100_000, "{process}");
    assert!(process["cpu_us"].as_f64().unwrap() > 0.0, "{process}");
    assert!(document["results"]["client_cpu_us"].as_f64().unwrap() > 0.0);
    let page = std::fs::read_to_string(html).unwrap();
    assert!(page.contains("<svg") && page.contains("3.7.1-fake") && !page.contains("<script"));
    let log = bench::measure::hdr_log::read(&std::fs::read(hdr).unwrap()).unwrap();
    let counted: u64 = log.iter().map(|interval| interval.latencies.count()).sum();
    assert_eq!(counted, 2000);
    let tags: std::collections::BTreeSet<_> = log.iter().map(|interval| interval.tag.clone()).collect();
    assert_eq!(tags.len(), 2);
}

/// All requests are due before the one-second stall ends, and they wait for the single client. A slow machine can only
/// lengthen that wait. The tests of the driver check the exact latencies.
#[test]
fn a_stall_delays_the_requests_of_an_open_loop() {
    in_parallel([&["--fixed"][..], &["--seed", "7"]], |pace| {
        let fake = Fake::start(Faults { stall_after: Some(1), ..Faults::default() });
        let arguments = ["put", "--rate", "1000", "--total", "200", "--clients", "1"];
        let (document, _) = measured(load(&fake, &[&arguments[..], pace].concat()), 0);
        assert_eq!(document["results"]["requests"], 200);
        assert!(micros(&document, "p50_us") > 800_000.0, "{pace:?}: {}", micros(&document, "p50_us"));
    });
}

#[test]
fn counts_failures_by_message() {
    let fake = Fake::start(Faults { reject_each: Some(10), ..Faults::default() });
    let (document, output) = measured(load(&fake, &["put", "--total", "500", "--clients", "5"]), 1);
    assert!(text(&output.stderr).contains("50 requests failed; most frequent error: ResourceExhausted"));
    assert_eq!(failures(&document), [("ResourceExhausted: etcdserver: too many requests".to_owned(), 50)]);
    assert_eq!(document["results"]["requests"], 450);
    assert!(text(&output.stdout).contains("50 x ResourceExhausted"));
    let fake = Fake::start(Faults { reject_each: Some(1), ..Faults::default() });
    let (_, output) = measured(load(&fake, &["put", "--total", "20"]), 1);
    assert!(text(&output.stderr).contains("no request succeeded; most frequent error: ResourceExhausted"));
}

#[test]
fn detects_stale_revisions() {
    let fake = Fake::start(Faults { old_revision_each: Some(100), ..Faults::default() });
    for load_arguments in [&["put"][..], &["txn-put"], &["mixed", "--reads", "0"]] {
        let (document, output) =
            measured(load(&fake, &[load_arguments, &["--total", "1000", "--clients", "4"]].concat()), 1);
        assert_eq!(document["results"]["wrong"], 10);
        assert!(failures(&document)[0].0.starts_with("wrong response: stale revision"));
        assert!(text(&output.stderr).contains("10 responses were wrong"), "{}", text(&output.stderr));
    }
}

#[test]
fn reports_partial_results_if_the_server_dies() {
    // The limit on requests in flight bounds how many responses can be lost with the connections.
    for pace in [&["--clients", "16"][..], &["--rate", "5000", "--clients", "64"]] {
        let fake = Fake::start(Faults { die_after: Some(3000), ..Faults::default() });
        let arguments = ["put", "--duration", "60s", "--connections", "4"];
        let (document, output) = measured(load(&fake, &[&arguments[..], pace].concat()), 2);
        let requests = document["results"]["requests"].as_u64().unwrap();
        // The fake serves a few more requests while it shuts down.
        assert!((2900..=3200).contains(&requests), "{pace:?}: {requests}");
        let lost: u64 = failures(&document)
            .iter()
            .map(|(what, count)| {
                assert!(what.starts_with("connection lost: "), "{what}");
                *count
            })
            .sum();
        assert!(lost >= 1, "{pace:?}");
        assert!(document["ending"]["lost"].as_str().unwrap().starts_with("connection lost"));
        let message = text(&output.stderr);
        assert!(
            message.contains("the load ended early: connection lost")
                && message.contains("the results are partial"),
            "{message}"
        );
        assert!(text(&output.stdout).contains("| put |"));
    }
}

/// If one of two servers dies, the load continues, but it is reported as incomplete.
#[test]
fn reports_the_loss_of_one_of_two_servers() {
    for pace in [&["--clients", "4"][..], &["--rate", "2000", "--clients", "64"]] {
        let survivor = Fake::start(Faults::default());
        let dying = survivor.add_member(Faults { die_after: Some(200), ..Faults::default() });
        let both = format!("{},{}", survivor.address, dying.address);
        let arguments =
            ["put", "--warm-up", "0", "--connections", "4", "--total", "2000", "--endpoints", &both];
        let (document, output) = std::thread::scope(|scope| {
            // In a closed loop the survivor could serve all requests before the other server is scheduled.
            let paused = (pace[0] == "--clients").then(|| survivor.pause());
            let run = scope.spawn(|| measured(command(&[&arguments[..], pace].concat()), 2));
            poll(|| (dying.request_count() >= 200 || run.is_finished()).then_some(()));
            drop(paused);
            run.join().unwrap()
        });
        assert_eq!(document["ending"], "complete");
        assert!(
            survivor.request_count() > 1000 && (200..1000).contains(&dying.request_count()),
            "{} {}",
            survivor.request_count(),
            dying.request_count()
        );
        let message = text(&output.stderr);
        assert_eq!(document["results"]["lost_connections"], 2);
        assert!(message.contains("2 of 4 connections were lost"), "{message}");
    }
}

#[test]
fn logs_in_again_when_the_token_expires() {
    for (line, uses) in [
        ("put --total 300 --clients 8 --connections 2 --threads 2", 40),
        ("range --fill --key-space 100 --total 100", 40),
        ("stm --verify --txn-keyspace 20 --total 100", 40),
        ("lease --total 300 --clients 4 --keep-alives 3", 40),
        ("snapshot --total 8", 3),
        ("watch-get --history 2 --streams 2 --watchers 4 --watched-keys 2 --total 300", 40),
    ] {
        let fake = Fake::start(Faults { requires_token: true, token_uses: Some(uses), ..Faults::default() });
        let words: Vec<_> = line.split(' ').chain(["--user", "root:right:one"]).collect();
        let (document, _) = measured(load(&fake, &words), 0);
        assert_eq!(failures(&document), [], "{line}");
        assert_eq!(document["results"]["requests"], document["load"]["total"], "{line}");
    }
}

#[test]
fn runs_the_commands_of_etcds_manual() {
    let leader = Fake::start(Faults::default());
    let follower = leader.add_member(Faults { is_follower: true, ..Faults::default() });
    let both = format!("--endpoints={},{}", follower.address, leader.address);
    for own in ["put --key-size=8 --sequential-keys --val-size=256", "range YOUR_KEY --consistency=s"] {
        let line = format!("{both} --target-leader --conns=2 --clients=4 {own} --total=10 --warm-up=0");
        measured(command(&line.split(' ').collect::<Vec<_>>()), 0);
    }
    assert_eq!((leader.request_count(), follower.request_count()), (20, 0));
    assert_eq!(leader.keys(), ["00000000"], "the default of etcd's benchmark is one key");
    let message = rejected(&["put", "--target-leader", "--endpoints", &follower.address.to_string()]);
    assert!(message.contains("none of --endpoints is the leader"), "{message}");
}

#[test]
fn the_reads_of_etcds_txn_mixed_list_the_store() {
    let fake = Fake::start(Faults::default());
    fake.put("another");
    // The first line is that of etcd's rw-heatmaps, with its empty KEY.
    for (line, limit) in [
        ("txn-mixed  --conns=2 --clients=2 --rw-ratio .1250 --limit 100 --val-size 256", 100),
        ("txn-mixed ignored", 1000),
        ("txn-mixed --reads 90 --limit 7", 7),
    ] {
        let (document, _) = measured(load_line(&fake, &format!("{line} --total 50")), 0);
        assert!(document["load"]["details"].as_str().unwrap().ends_with(&format!("all keys, limit {limit}")));
        assert!(document["results"]["counts"].is_null(), "every read finds a key: {line}");
    }
}

#[test]
fn ctrl_c_prints_partial_results() {
    let fake = Fake::start(Faults::default());
    let (stdout, last) = interrupt_load(&fake, &["put", "--duration", "10m"], || fake.request_count() >= 100);
    assert!(last.ends_with("graven-bench: interrupted; the results are partial\n"), "{last}");
    assert!(stdout.contains("| put |") && stdout.contains("CAUTION: the load was interrupted"), "{stdout}");
}

#[test]
fn reports_a_pause_of_its_own_process() {
    let fake = Fake::start(Faults::default());
    let child =
        load(&fake, &["put", "--duration", "10m"]).stdout(std::process::Stdio::piped()).spawn().unwrap();
    let running = harness::test_support::poll(|| (fake.request_count() >= 100).then_some(()));
    crate::pause(&child);
    crate::send_ctrl_c(&child);
    let stdout = text(&child.wait_with_output().unwrap().stdout);
    assert!(running.is_some() && stdout.contains("pauses: the machine paused this program"), "{stdout}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn every_load_sends_and_counts_its_requests() {
        let fake = Fake::start(Faults::default());
        let cases: &[(&[&str], &[&str])] = &[
            (&["put", "--key-space", "500", "--distribution", "sequential"], &["put"]),
            (&["put", "--keys", "kubernetes", "--distribution", "zipf", "--value-size", "0-3000"], &["put"]),
            (&["range", "--key-space", "500", "--serializable"], &["range"]),
            (&["range", "key-", "--prefix", "--limit", "7"], &["range"]),
            (&["range", "", "--prefix", "--count-only"], &["range"]),
            (&["range", "key-", "key-000000000100", "--keys-only"], &["range"]),
            (&["txn-put", "--operations", "5"], &["txn put"]),
            (&["txn-mixed", "--reads", "30", "--operations", "3"], &["txn range", "txn put"]),
            (&["mixed", "--reads", "80"], &["range", "put"]),
        ];
        for (arguments, kinds) in cases {
            let before = fake.request_count();
            let shared = ["--total", "600", "--connections", "3", "--clients", "20"];
            let (document, output) = measured(load(&fake, &[*arguments, &shared].concat()), 0);
            assert_eq!(fake.request_count() - before, 600, "{arguments:?}");
            assert_eq!(document["results"]["requests"], 600, "{arguments:?}");
            assert_eq!(failures(&document), []);
            let named = document["results"]["kinds"].as_array().unwrap();
            let named: Vec<&str> = named.iter().map(|kind| kind["name"].as_str().unwrap()).collect();
            assert_eq!(named, *kinds);
            let stdout = text(&output.stdout);
            for fragment in [kinds[0], "failures: none", "of CPU per request", "3.7.1-fake", "p99.99"] {
                assert!(stdout.contains(fragment), "{fragment} is not in\n{stdout}");
            }
        }
        let keys = fake.keys();
        let begin = |prefix: &str| keys.iter().filter(|key| key.starts_with(prefix.as_bytes())).count();
        assert!(begin("/registry/pods/namespace-") > 50 && begin("key-0") >= 500);
        assert!(keys.iter().any(|key| &key[..] == b"key-000000000499"));
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn works_with_tls_and_authentication() {
        let fake = Fake::start(Faults { requires_token: true, tls: true, ..Faults::default() });
        let arguments =
            ["mixed", "--user", "root:right:one", "--total", "1000", "--connections", "2", "--clients", "8"];
        let endpoint = fake.address.to_string();
        let large = ["--value-size", "20000"];
        let (document, _) = measured(load(&fake, &[&arguments[..], &large].concat()), 0);
        assert_eq!(
            (&document["results"]["requests"], &document["server"]["tls"]),
            (&1000.into(), &true.into())
        );
        let streams = ["lease", "--user", "root:right:one", "--total", "200"];
        measured(load(&fake, &streams), 0);
        let skip = ["--endpoints", &endpoint, "--insecure-skip-tls-verify", "--warm-up", "0"];
        let output = command(&[&arguments[..], &skip].concat()).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        let plain = Fake::start(Faults { requires_token: true, ..Faults::default() });
        let (document, _) = measured(load(&plain, &arguments), 0);
        assert_eq!(document["results"]["requests"], 1000);
    }
}
