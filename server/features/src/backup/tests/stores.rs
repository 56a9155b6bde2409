//! Object stores that are busy, slow, locked or paid by the request.

use hyper::Method;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::backup::lineage::Lineage;

const MINUTE: Duration = Duration::from_secs(60);

fn outage(site: &Site, fault: Fault, length: Duration) {
    site.bucket().outage = Some((fault, true_time().plus(micros(length))));
}

fn requests(site: &Site) -> Vec<(Method, reqwest::Url)> {
    std::mem::take(&mut site.bucket().requests)
}

#[test]
fn a_restore_outlasts_minutes_of_failures_and_names_a_longer_one() {
    let site = Site::with_bucket();
    let mut member = site.start_single(Data::new());
    member.work(2);
    let archive = site.archive(None);
    let restore =
        |data: &mut Data| archive.plan(Target::Newest)?.restore(&mut data.store, Compacted::AsSaved);
    for fault in [Fault::Status(503), Fault::Status(429), Fault::Refused, Fault::Silence, Fault::SilentBody] {
        outage(&site, fault, 5 * MINUTE);
        let mut data = Data::new();
        restore(&mut data).unwrap();
        assert_eq!(data.contents(), member.data.contents(), "{fault:?}");
    }
    outage(&site, Fault::Status(503), LONG);
    let error = restore(&mut Data::new()).unwrap_err().to_string();
    assert!(error.contains("503 Service Unavailable Busy"), "{error}");
}

#[test]
fn a_wrong_key_or_endpoint_is_reported_early() {
    for (fault, most) in [(Fault::Status(403), Duration::ZERO), (Fault::Refused, MINUTE)] {
        let (site, started) = (Site::with_bucket(), true_time());
        outage(&site, fault, LONG);
        site.remote().directories().unwrap_err();
        assert!(true_time().minus(started) <= micros(most), "{fault:?}");
    }
}

#[test]
fn a_failed_page_of_a_listing_is_requested_again_alone() {
    let site = Site::with_bucket();
    let remote = site.remote();
    (0..6).for_each(|number| _ = remote.put(&format!("h/{number}"), b"", &[]).unwrap());
    requests(&site);
    site.bucket().page_size = 2;
    site.bucket().faults = [None, Some(Fault::Status(500)), None, Some(Fault::LostResponse)].into();
    assert_eq!((remote.list("h", None).unwrap().len(), requests(&site).len()), (6, 5));
}

#[test]
fn a_slow_link_carries_a_backup_and_a_restore() {
    let (site, mut data, mut value) = (Site::with_bucket(), Data::new(), vec![0; 1 << 20]);
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut value);
    data.put("random", &value, 0);
    site.bucket().bytes_per_second = Some(16_000.0);
    let member = site.start_single(data);
    requests(&site);
    assert_eq!(site.contents(Target::Newest), member.data.contents());
    assert_eq!(requests(&site).iter().filter(|(_, url)| url.path().contains("/checkpoint/")).count(), 1);
}

#[test]
fn objects_cross_a_link_that_is_very_slow_or_keeps_pausing() {
    let (site, mut contents) = (Site::with_bucket(), vec![0; 100_000]);
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut contents);
    let remote = site.remote();
    site.bucket().bytes_per_second = Some(2000.0);
    assert!((0..10).any(|_| remote.put("h/object", &contents, &[]).is_ok()));
    outage(&site, Fault::Pauses(3 * MINUTE), LONG);
    assert!(remote.get_existing("h/object").unwrap() == contents);
}

#[test]
fn a_write_whose_response_is_lost_is_not_repeated() {
    for succeeding in 0..4 {
        let site = Site::with_bucket();
        let mut member = site.start_single(Data::new());
        member.data.work(1);
        // The store then fails for the rest of the round.
        let failures = [Some(Fault::LostResponse)].into_iter().chain([Some(Fault::Status(503)); 100]);
        site.bucket().faults = std::iter::repeat_n(None, succeeding).chain(failures).collect();
        let _ = member.round();
        site.bucket().faults.clear();
        member.rounds();
        assert_eq!(site.contents(Target::Newest), member.data.contents());
    }
}

#[test]
fn a_busy_round_costs_three_requests_of_the_leader_and_two_of_a_follower() {
    let site = Site { max_lag: 10 * SECOND, ..Site::with_bucket() };
    let mut members = pair(&site);
    run(&mut members, 5 * SECOND, SECOND);
    requests(&site);
    for _ in 0..50 {
        members.iter_mut().for_each(|member| member.data.work(1));
        run(&mut members, SECOND, SECOND);
    }
    assert_eq!(requests(&site).len(), 10 * (3 + 2));
}

#[test]
fn the_age_grows_on_a_member_without_a_leader_and_while_changes_are_not_stored() {
    let site = Site { max_lag: 10 * SECOND, ..Site::with_bucket() };
    let mut members = pair(&site);
    *members[1].role.lock().unwrap() = Role::default();
    members[0].data.work(1);
    outage(&site, Fault::Status(503), LONG);
    run(&mut members, MINUTE, SECOND);
    for health in members.map(|member| member.shared.health()) {
        assert!(!health.is_healthy && true_time().minus(health.restorable.unwrap().time) >= micros(MINUTE));
    }
}

#[test]
fn a_bucket_that_rejects_deletes_stays_healthy() {
    let site = Site { max_lag: 10 * SECOND, retention: MINUTE, ..Site::with_bucket() };
    site.bucket().rejects_deletes = true;
    let mut members = [site.start_single(Data::new())];
    for _ in 0..4 {
        members[0].data.work(1);
        run(&mut members, MINUTE, SECOND);
    }
    let health = members[0].shared.health();
    assert!(health.is_healthy && health.failures > 0);
    assert_eq!(site.ranges(), [(1, 5, false)]);
}

mod long {
    use super::*;

    /// docs/BACKUP.md has these numbers.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn an_idle_cluster_stays_healthy_with_few_requests() {
        let defaults = (10 * SECOND, 360 * MINUTE, 7 * LONG);
        let site = Site {
            max_lag: defaults.0,
            checkpoint_interval: defaults.1,
            retention: defaults.2,
            ..Site::with_bucket()
        };
        let mut members = pair(&site);
        run(&mut members, 60 * MINUTE, SECOND);
        requests(&site);
        let time = distinct_time();
        run(&mut members, LONG, 5 * SECOND);
        let requests = requests(&site);
        let writes = requests.iter().filter(|(method, _)| method == Method::PUT).count();
        assert!(writes <= 125 && requests.len() <= 1100, "{writes} writes in {} requests", requests.len());
        assert!(members.iter().all(|member| member.shared.health().is_healthy));
        assert_eq!(site.contents(Target::Time(time)), members[0].data.contents());

        members.iter_mut().for_each(|member| member.data.work(1));
        assert!(members.iter().all(|member| member.shared.health().is_healthy));
        run(&mut members, 6 * SECOND, SECOND);
        assert!(members.iter().all(|member| member.shared.health().restorable.unwrap().revision == 4));
    }
}

#[test]
fn an_upload_is_abandoned_during_its_retries() {
    let site = Site::with_bucket();
    outage(&site, Fault::Refused, LONG);
    let (remote, from) = (site.remote(), true_time().plus(micros(SECOND)));
    let error =
        remote.abandoning_if(move || true_time() >= from, || remote.put("name", b"", &[])).unwrap_err();
    assert!(
        error.to_string().contains("abandoned") && true_time().minus(from) < micros(2 * SECOND),
        "{error}"
    );
}

#[test]
fn a_defragmentation_ends_a_stalled_download_of_a_new_writer_but_not_a_working_one() {
    let site = Site::with_bucket();
    let member = site.start_single(Data::new());
    let (remote, history) = (site.remote(), member.history());
    let head = HeadReader::default().read(&remote, &history, member.data.term).unwrap();
    let lineage = Lineage::open(member.data.dir.path().join("history"), member.shared.buffer.clone());
    let download = || lineage.continuation(&remote, &history, &head, head.writer).map(|_| ());
    member.data.store.reader().set_erasing(true);
    download().unwrap();
    for fault in [Fault::Silence, Fault::SilentBody] {
        outage(&site, fault, LONG);
        let error = download().unwrap_err().to_string();
        assert!(error.contains("abandoned"), "{fault:?}: {error}");
    }
}

#[test]
fn a_defragmentation_postpones_a_checkpoint_but_not_forever() {
    for site in [Site::new(), Site::with_bucket()] {
        let mut member = site.start(1, Data::new());
        member.elected(1);
        member.data.store.reader().set_erasing(true);
        run(std::slice::from_mut(&mut member), 5 * SECOND, SECOND);
        let session = member.shared.session().unwrap();
        let written = [(); 4].map(|()| {
            member.checkpointer.round(&session).unwrap();
            member.shared.health().checkpoints
        });
        assert_eq!(written, [0, 0, 0, 1]);
    }
}
