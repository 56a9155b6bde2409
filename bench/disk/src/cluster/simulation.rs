//! Simulates single requests: draws each sync and each round trip from its distribution, and follows the protocol.
//!
//! | request | waits for |
//! |---|---|
//! | put at the leader | the fastest quorum among the leader's sync and each follower's round trip plus sync |
//! | put at a follower | a round trip to the leader, plus the above |
//! | the same, if the two are a quorum and distant | at most a round trip plus the slower of their two syncs |
//! | read at the leader | the round trips to the nearest quorum |
//! | read at a follower | a round trip to the leader, plus the above unless the two are a quorum |

use bench::measure::Latencies;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use super::round_trips::RoundTrips;
use crate::document::Timeouts;

const REQUESTS: usize = 10_000;
/// The number of quantiles that represent a disk's syncs.
const QUANTILES: usize = 1_000;
/// A nearer follower waits for the leader's commit index (rule announce-if-distant).
const MIN_ANNOUNCE_ROUND_TRIP_US: f64 = 1_000.0;
/// The assumed ratio of the p99 to the median for the CPU time and wake-ups of a request.
const REQUEST_TAIL_RATIO: f64 = 2.0;

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Percentiles {
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
}

impl Percentiles {
    fn of(mut samples: Vec<f64>) -> Percentiles {
        samples.sort_by(f64::total_cmp);
        Percentiles { p50_us: samples[samples.len() / 2], p99_us: samples[samples.len() * 99 / 100] }
    }
}

pub(super) struct Member {
    /// Equally likely sync times, in ascending order.
    syncs_us: Vec<f64>,
    longest_sync_ms: f64,
    /// What receiving a request and responding to it costs. A message from a peer is assumed to cost the same.
    request_us: f64,
}

impl Member {
    pub(super) fn new(sync: &Latencies, longest_sync_ms: f64, request_us: f64) -> Member {
        let quantile = |number| sync.micros((number as f64 + 0.5) / QUANTILES as f64);
        Member { syncs_us: (0..QUANTILES).map(quantile).collect(), longest_sync_ms, request_us }
    }

    fn sync_us(&self, rng: &mut ChaCha8Rng) -> f64 {
        self.syncs_us[rng.random_range(0..QUANTILES)]
    }

    fn request_us(&self, rng: &mut ChaCha8Rng) -> f64 {
        draw(self.request_us, self.request_us * REQUEST_TAIL_RATIO, rng)
    }
}

/// Draws from a distribution with this median and p99, and an exponential tail.
fn draw(p50: f64, p99: f64, rng: &mut ChaCha8Rng) -> f64 {
    let share_above = 1.0 - rng.random::<f64>();
    p50 + (p99 - p50) * (0.5 / share_above).log(50.0).max(0.0)
}

pub(super) struct Cluster {
    pub(super) members: Vec<Member>,
    pub(super) round_trips: RoundTrips,
}

impl Cluster {
    /// The latencies of puts and of linearizable reads at `member`.
    pub(super) fn predict(&self, leader: usize, member: usize) -> (Percentiles, Percentiles) {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (puts, reads) = (0..REQUESTS).map(|_| self.put_and_read_us(leader, member, &mut rng)).unzip();
        (Percentiles::of(puts), Percentiles::of(reads))
    }

    fn put_and_read_us(&self, leader: usize, member: usize, rng: &mut ChaCha8Rng) -> (f64, f64) {
        let quorum = self.members.len() / 2 + 1;
        let at_quorum = |mut times: Vec<f64>| *times.select_nth_unstable_by(quorum - 1, f64::total_cmp).1;
        let trips: Vec<f64> = (0..self.members.len()).map(|to| self.round_trip_us(leader, to, rng)).collect();
        let syncs: Vec<f64> = self.members.iter().map(|member| member.sync_us(rng)).collect();
        let mut commit = at_quorum(trips.iter().zip(&syncs).map(|(trip, sync)| trip + sync).collect());
        let is_quorum_with_leader = member != leader && quorum == 2;
        if is_quorum_with_leader
            && self.round_trips.between(leader, member).p50_us >= MIN_ANNOUNCE_ROUND_TRIP_US
        {
            commit = commit.min(syncs[leader].max(syncs[member]));
        }
        let confirmation = if is_quorum_with_leader { 0.0 } else { at_quorum(trips) };
        let to_leader = self.members[member].request_us(rng) + self.round_trip_us(member, leader, rng);
        (to_leader + commit, to_leader + confirmation)
    }

    fn round_trip_us(&self, from: usize, to: usize, rng: &mut ChaCha8Rng) -> f64 {
        if from == to {
            return 0.0;
        }
        let network = self.round_trips.between(from, to);
        draw(network.p50_us, network.p99_us, rng) + self.members[to].request_us(rng)
    }

    /// The timeouts for the slowest disk, with the longest round trip added to each.
    pub(super) fn timeouts(&self) -> Timeouts {
        // `Timeouts::of` doubles its arguments.
        let one_way_ms = self.round_trips.longest_us() / 2e3;
        let worst = |of: fn(&Member) -> f64| self.members.iter().map(of).fold(0.0, f64::max) + one_way_ms;
        Timeouts::of(
            worst(|member| member.syncs_us[QUANTILES - 2] / 1e3),
            worst(|member| member.longest_sync_ms),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each disk has a sync time in ms. One sync in 25 takes `tail_ms` longer.
    fn cluster(syncs_ms: &[u64], tail_ms: u64, round_trips: &str) -> Cluster {
        let member = |&ms: &u64| {
            let mut sync = Latencies::new();
            sync.record_many(Duration::from_millis(ms), 24);
            sync.record(Duration::from_millis(ms + tail_ms));
            Member::new(&sync, (ms + tail_ms) as f64, 0.0)
        };
        let arguments: Vec<_> = round_trips.split(',').map(|text| text.parse().unwrap()).collect();
        let round_trips = RoundTrips::new(syncs_ms.len(), &arguments).unwrap();
        Cluster { members: syncs_ms.iter().map(member).collect(), round_trips }
    }

    /// The medians in ms of a put and a read at each member, while the first leads.
    fn medians(syncs_ms: &[u64], round_trips: &str) -> Vec<(u64, u64)> {
        let cluster = cluster(syncs_ms, 0, round_trips);
        let ms = |of: Percentiles| (of.p50_us / 1e3).round() as u64;
        (0..syncs_ms.len())
            .map(|member| cluster.predict(0, member))
            .map(|(put, read)| (ms(put), ms(read)))
            .collect()
    }

    #[test]
    fn a_quorum_hides_the_tail_of_a_disk_but_a_round_trip_keeps_its_own() {
        let put_p99_ms = |syncs| (cluster(syncs, 30, "0").predict(0, 0).0.p99_us / 1e3).round();
        assert_eq!([put_p99_ms(&[2]), put_p99_ms(&[2, 2, 2])], [32.0, 2.0]);
        let (_, read) = cluster(&[2, 2, 2], 0, "10ms/14ms").predict(0, 1);
        assert!(read.p50_us < 10_100.0 && (13_700.0..14_300.0).contains(&read.p99_us), "{read:?}");
    }

    mod long {
        use super::*;

        #[test]
        #[ignore = "long: run by .ci/run long"]
        fn follows_the_path_of_each_request() {
            assert_eq!(medians(&[2], "0"), [(2, 0)]);
            assert_eq!(medians(&[2, 2, 2], "10ms"), [(12, 10); 3]);
            // A member with a slow disk waits for the other two instead.
            assert_eq!(medians(&[2, 2, 50], "10ms"), [(12, 10), (12, 10), (22, 10)]);
            assert_eq!(medians(&[50, 2, 2], "10ms"), [(12, 10), (22, 10), (22, 10)]);
            assert_eq!(medians(&[2, 2, 2], "40ms,1-2=4ms"), [(6, 4), (6, 4), (42, 40)]);
            assert_eq!(medians(&[2; 5], "10ms")[..2], [(12, 10), (22, 20)]);
        }

        #[test]
        #[ignore = "long: run by .ci/run long"]
        fn timeouts_cover_the_longest_round_trip_and_the_slowest_disk() {
            let of = |heartbeat_ms, election_ms| Timeouts { heartbeat_ms, election_ms };
            assert_eq!(cluster(&[2, 2, 2], 0, "10ms").timeouts(), of(100, 1_000));
            assert_eq!(cluster(&[2, 2, 2], 0, "10ms,1-3=180ms").timeouts(), of(200, 2_000));
            assert_eq!(cluster(&[2, 2, 60], 0, "10ms").timeouts(), of(150, 1_500));
        }
    }
}
