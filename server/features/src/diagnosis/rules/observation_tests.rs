//! The rules that need more than the members' facts.

use server_base::admin_api::gravenpb::{
    FailedRequests, MemberDetails, RejectedConnections, Setting, Throttling,
};

use super::tests::healthy;
use crate::diagnosis::{ClientUrlCheck, Cluster, DataReading, Observations, Scrape, ThrottledTimes, Trouble};

fn observations() -> Observations {
    let details = |member_id| MemberDetails {
        member_id,
        settings: ["max-txn-ops", "max-learners"]
            .map(|flag| Setting { flag: flag.into(), value: "1".into() })
            .into(),
        client_ports: vec![":2379".into()],
        ..MemberDetails::default()
    };
    let check = |id| ClientUrlCheck { member_id: id, url: format!("http://m{id}:2379"), responder: Ok(id) };
    let reading = DataReading { revisions: (0, 9), hash: 7, idle_at: Some((20, 9)) };
    Observations {
        details: (1..=3).map(details).collect(),
        client_urls: (1..=3).map(check).collect(),
        data: (1..=3).map(|id| (id, Ok(reading))).collect(),
        ..Observations::default()
    }
}

fn reading(observations: &mut Observations, id: u64) -> &mut DataReading {
    observations.data.get_mut(&id).unwrap().as_mut().unwrap()
}

fn handshakes(count: u64, is_peer_port: bool) -> Vec<RejectedConnections> {
    vec![RejectedConnections { count, is_peer_port, ..RejectedConnections::default() }]
}

fn failed(method: &str, code: &str, count: u64) -> Vec<FailedRequests> {
    vec![FailedRequests { method: method.into(), code: code.into(), count }]
}

fn throttled(resource: &str, limit: &str, seconds: u64) -> Vec<Throttling> {
    let page = format!("{}{{limit=\"{limit}\",resource=\"{resource}\"}} {seconds}", ThrottledTimes::METRIC);
    Scrape::parse(&page).throttled_times().since(&ThrottledTimes::default())
}

fn unreachable(url: &str) -> Vec<ClientUrlCheck> {
    vec![ClientUrlCheck { member_id: 1, url: url.into(), responder: Err("refused".into()) }]
}

#[test]
fn thresholds() {
    type Change = fn(&mut Observations);
    let cases: &[(&str, Change)] = &[
        ("", |_| {}),
        ("Critical data-differs [3]", |o| reading(o, 3).hash = 8),
        ("Critical data-differs [1, 2, 3]", |o| (2..=3).for_each(|id| reading(o, id).hash = 6 + id as u32)),
        ("Critical data-differs [2]", |o| reading(o, 2).idle_at = Some((20, 10))),
        ("", |o| reading(o, 2).idle_at = Some((21, 10))),
        ("Note data-not-compared [1]", |o| {
            *reading(o, 1) = DataReading { revisions: (5, 9), hash: 8, idle_at: None }
        }),
        ("Note data-not-compared [1]", |o| _ = o.data.insert(1, Err("timeout".into()))),
        ("Warning data-at-risk [1]", |o| o.details[0].temporary_file_system = "overlay".into()),
        ("Warning data-at-risk [1]", |o| o.details[0].file_system_without_journal = "ext4".into()),
        ("Critical force-new-cluster [1]", |o| o.details[0].forces_new_cluster = true),
        ("Warning settings-differ [2]", |o| o.details[1].settings[0].value = "2".into()),
        ("Note settings-differ [2]", |o| o.details[1].settings[1].value = "2".into()),
        ("", |o| o.details[1].settings.clear()),
        ("", |o| o.details[0].paused_ms = 5999),
        ("Warning member-paused [1]", |o| o.details[0].paused_ms = 6000),
        ("Warning member-paused [1]", |o| o.details[0].paused_ms = u64::MAX),
        ("", |o| o.details[0].throttling = throttled("cpu", "2", 2)),
        ("Warning cpu-throttled [1]", |o| o.details[0].throttling = throttled("cpu", "2", 3)),
        ("", |o| o.details[1].leader_losses = 3),
        ("Warning leader-contact-lost [2]", |o| o.details[1].leader_losses = 4),
        ("", |o| o.details[0].rejected_connections = handshakes(2, false)),
        ("Warning clients-rejected [1]", |o| o.details[0].rejected_connections = handshakes(3, false)),
        ("Warning peers-rejected [1]", |o| o.details[0].rejected_connections = handshakes(3, true)),
        ("", |o| o.details[0].failed_requests = failed("Put", "PermissionDenied", 9)),
        ("", |o| o.details[0].failed_requests = failed("HashKV", "PermissionDenied", 99)),
        ("", |o| o.details[0].failed_requests = failed("Range", "OutOfRange", 99)),
        ("Warning requests-rejected [1]", |o| {
            o.details[0].failed_requests = failed("Put", "PermissionDenied", 10)
        }),
        ("Warning wrong-client-url [3]", |o| o.client_urls[2].responder = Ok(1)),
        ("Warning wrong-client-url [3]", |o| o.client_urls[2].responder = Err("refused".into())),
        ("Warning wrong-client-url [1]", |o| o.client_urls = unreachable("http://m1:2397")),
        ("Warning wrong-client-url [1]", |o| o.client_urls = unreachable("http://0.0.0.0:2379")),
        ("Note client-url-unreachable [1]", |o| o.client_urls = unreachable("http://m1:2379")),
        ("Note client-url-unreachable [1]", |o| o.client_urls.extend(unreachable("http://inner:2379"))),
    ];
    for (number, (expected, change)) in cases.iter().enumerate() {
        let mut observations = observations();
        change(&mut observations);
        let findings = Cluster::new(healthy(), Vec::new()).with_observations(observations).diagnose();
        let found = findings.iter().map(|one| format!("{:?} {} {:?}", one.severity(), one.code, one.members));
        assert_eq!(found.collect::<String>(), *expected, "case {number}");
    }
}

#[test]
fn an_outdated_etcd_is_no_obstacle_under_kubernetes() {
    let worst = [false, true].map(|is_kubernetes_store| {
        let mut members = healthy();
        for facts in members.iter_mut().filter_map(|member| member.facts.as_mut()) {
            facts.graven_version.clear();
            facts.etcd_version = "3.6.5".into();
        }
        let observations = Observations { is_kubernetes_store, ..observations() };
        let cluster = Cluster::new(members, Vec::new()).with_observations(observations);
        cluster.troubles(Some(&[]), &[])[0].finding.severity().as_str_name()
    });
    assert_eq!(worst, ["CRITICAL", "NOTE"]);
}

#[test]
fn a_learner_is_mentioned_after_ten_minutes() {
    let is_mentioned = [599_999, 600_000].map(|uptime_ms| {
        let mut members = healthy();
        members[2].is_learner = true;
        members[2].facts.as_mut().unwrap().uptime_ms = uptime_ms;
        Cluster::new(members, Vec::new()).diagnose().iter().any(|one| one.code == "learner-not-promoted")
    });
    assert_eq!(is_mentioned, [false, true]);
}

#[test]
fn each_cause_of_an_overload_has_its_own_advice() {
    for (cause, code, advice) in [
        ("checkpoint", "checkpoints-behind", "--checkpoint-bytes"),
        ("compaction", "checkpoints-behind", "gravenctl limit"),
        ("apply", "too-many-writes", "gravenctl top"),
        ("log", "too-many-writes", "the log's disk"),
    ] {
        let scrape = Scrape::parse(&format!("graven_writes_rejected_total{{cause=\"{cause}\"}} 30"));
        let mut observations = observations();
        observations.details[0].failed_requests = scrape.failures().since(&Default::default());
        let findings = Cluster::new(healthy(), Vec::new()).with_observations(observations).diagnose();
        let [finding] = &findings[..] else { panic!("{findings:?}") };
        assert!(finding.code == code && finding.remedy.contains(advice), "{finding:?}");
        assert_eq!(finding.remedy.contains("--checkpoint-bytes"), cause == "checkpoint");
    }
}

#[test]
fn a_limit_that_is_reached_explains_only_its_own_member() {
    let briefs = |throttling, slow: usize| {
        let (mut members, mut observations) = (healthy(), observations());
        members[slow].facts.as_mut().unwrap().recent.get_or_insert_default().sync_p50_us = 50_000;
        observations.details[slow].paused_ms = 9000;
        observations.details[0].throttling = throttling;
        let troubles = Cluster::new(members, Vec::new()).with_observations(observations).troubles(None, &[]);
        Vec::from_iter(troubles.iter().map(Trouble::brief))
    };
    let io = || throttled("io", "wiops=20 on device 8:0", 29);
    for (throttling, slow, codes, cause) in [
        (io(), 0, "io-throttled member-paused", "I/O limit of wiops=20 on device 8:0"),
        (io(), 1, "io-throttled disk-slow member-paused", "during 29 s of the last 30 s"),
        (throttled("cpu", "0.1", 99), 0, "cpu-throttled disk-slow", "quota of 0.1 CPUs"),
        (throttled("cpu", "0.1", 99), 1, "cpu-throttled disk-slow member-paused", "30 s of the last 30 s"),
    ] {
        let found = briefs(throttling, slow);
        assert_eq!(Vec::from_iter(found.iter().map(|one| one.code.as_str())).join(" "), codes);
        assert!(found[0].cause.contains(cause), "{found:?}");
    }
}
