//! What a seed determines before a run: the cluster, its settings, and the schedule of faults.

use std::fmt;

use base::mutants::{MUTANTS, Mutant};
use base::thresholds::Draw;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use replication::WritePolicy;

pub(super) type Millis = u64;

pub(super) const TICK: Millis = 100;
pub(super) const ELECTION: Millis = 10 * TICK;
/// No fault happens before this time.
pub(super) const FAULTS_START: Millis = 5_000;
/// All faults have ended by this time.
pub(super) const FAULTS_END: Millis = 110_000;
/// Lower seeds have the real thresholds. All others shrink them.
const FIRST_SHRUNK_SEED: u64 = 8;
/// From this seed to the next constant, every other run has [`Settings::shares_text`].
pub(super) const FIRST_SHARED_TEXT_SEED: u64 = 100;
/// From this seed on, the leaders of most runs serve followers from the log on disk.
pub(super) const FIRST_DISK_CATCH_UP_SEED: u64 = 201;
/// From this seed on, most faults are [`Kind::LiveBitFlip`]. It needs a stable cluster, which other faults make rare.
pub(super) const FIRST_LIVE_CORRUPTION_SEED: u64 = 1_000_000;
/// From this seed on, the cluster has two members and a witness instead.
pub(super) const FIRST_WITNESS_SEED: u64 = 2_000_000;
/// From this seed on, it has replicas instead.
pub(super) const FIRST_REPLICA_SEED: u64 = 3_000_000;
/// For [`Settings::spare_cores`].
pub(super) const ODD_IDS: u64 = 0xaaaa_aaaa_aaaa_aaaa;

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// One bit for each of the seed's faults that is injected.
    pub(super) faults: u64,
    pub(super) mutant: Option<Mutant>,
}

impl Case {
    pub(super) fn of(seed: u64, mutant: Option<Mutant>) -> Case {
        Case { seed, faults: u64::MAX, mutant }
    }

    /// The thresholds that start threads never shrink, because a run must be deterministic.
    pub(super) fn thresholds(self) -> Draw {
        if self.seed < FIRST_SHRUNK_SEED {
            return Draw::real();
        }
        let threaded = vec![
            wal::thresholds::MAX_UNTHREADED_LOG_BYTES.row(),
            wal::thresholds::MAX_UNTHREADED_FILE_BYTES.row(),
            engine::thresholds::READS_PER_THREAD.row(),
        ];
        Draw::except(self.seed, threaded)
    }

    /// Reads what `Display` writes.
    pub(super) fn parse(text: &str) -> Option<Case> {
        let [seed, faults, number] = text.split(':').collect::<Vec<_>>()[..] else { return None };
        let number: u8 = number.parse().ok()?;
        let mutant = MUTANTS.iter().copied().find(|mutant| *mutant as u8 == number);
        Some(Case { seed: seed.parse().ok()?, faults: u64::from_str_radix(faults, 16).ok()?, mutant })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:x}:{}", self.seed, self.faults, self.mutant.map_or(0, |mutant| mutant as u8))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Crash,
    PowerCut,
    /// The process ends right after its response to a write, and its machine keeps running.
    KillAfterResponse,
    /// One of the next syncs fails, and the member crashes.
    FailingDisk,
    /// Like `FailingDisk`, counted from the next start or snapshot.
    FailingLater,
    /// One of the next reads fails, or a write fails halfway.
    FailingIo,
    /// The disk acknowledges a database write and drops it.
    LostWrite,
    /// A follower's disk ignores all syncs for a while, and then loses power.
    RollBack,
    FullDisk,
    SlowDisk,
    /// No log write ends.
    StalledDisk,
    /// The leader is cut off while its log writes stall, and hears from the next leader before they end.
    StalledAndIsolated,
    /// The apply stage does not run, as during a long transaction.
    StuckApply,
    /// A flipped bit in the log or the database of a member that is down.
    BitFlip,
    /// A flipped bit in the database of a running member, in a page that it has read. See `live_corruption`.
    LiveBitFlip,
    /// Scrubbing reports corruption in the log of a running member.
    LogCorruptionReported,
    Pause,
    ClockJump,
    FastTicks,
    Isolation,
    /// Some links are cut, each in one direction.
    Cuts,
    /// Messages are lost, duplicated and reordered.
    BadNetwork,
    MoveLeader,
    /// The disk is lost, and a new member takes over the address.
    Replacement,
    MemberChange,
    /// The link between the members is cut, and they still reach the witness.
    PeerCut,
    /// Requests to the witness and its responses are lost and delayed.
    BadWitnessLink,
    /// The witness is removed, and another one is added.
    WitnessChange,
}

const KINDS: [Kind; 23] = [
    Kind::Crash,
    Kind::PowerCut,
    Kind::FailingDisk,
    Kind::FailingLater,
    Kind::FailingIo,
    Kind::LostWrite,
    Kind::RollBack,
    Kind::FullDisk,
    Kind::SlowDisk,
    Kind::StalledDisk,
    Kind::StalledAndIsolated,
    Kind::StuckApply,
    Kind::BitFlip,
    Kind::LogCorruptionReported,
    Kind::Pause,
    Kind::ClockJump,
    Kind::FastTicks,
    Kind::Isolation,
    Kind::Cuts,
    Kind::BadNetwork,
    Kind::MoveLeader,
    Kind::Replacement,
    Kind::MemberChange,
];

/// These are in every run with a witness.
const WITNESS_KINDS: [Kind; 5] =
    [Kind::PowerCut, Kind::PeerCut, Kind::BadWitnessLink, Kind::BadWitnessLink, Kind::WitnessChange];

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) at: Millis,
    pub(super) lasts: Millis,
    /// Determines the target and the details.
    pub(super) seed: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) voters: u64,
    pub(super) learners: u64,
    /// The members can have a witness, and a seeded run adds one. `voters` does not count it.
    pub(super) has_witness: bool,
    /// The members that join run with `--replica`.
    pub(super) has_replicas: bool,
    pub(super) quota_of_joiners: Option<i64>,
    /// The heartbeat interval and the election timeout. The checks of leases assume [`TICK`] and [`ELECTION`].
    pub(super) tick: Millis,
    pub(super) election: Millis,
    pub(super) segment_bytes: u64,
    pub(super) checkpoint_entries: u64,
    pub(super) catch_up_entries: u64,
    pub(super) applied_bytes_per_turn: u64,
    /// The maintenance iterations that a checkpoint takes.
    pub(super) checkpoint_turns: u32,
    pub(super) overlaps: bool,
    /// The maximum number of log writes in flight.
    pub(super) write_depth: usize,
    /// The longest sync of a healthy disk.
    pub(super) sync_time: Millis,
    /// A member whose disk is always much slower; 0 for none.
    pub(super) slow_member: u64,
    /// The longest wait before a step of the log stage, and before each of the three steps of apply.
    pub(super) log_delay: Millis,
    pub(super) apply_delay: Millis,
    /// The maximum message delay in a healthy network.
    pub(super) latency: Millis,
    /// Overrides the dirty bytes at which memory is full.
    pub(super) memory_bytes: Option<usize>,
    /// The history that auto-compaction keeps, if it is on.
    pub(super) retention: Option<Millis>,
    /// The interval of both corruption checks; 0 turns them off.
    pub(super) hash_check_interval: Millis,
    /// A member that reports an older version until its first restart; 0 for none.
    pub(super) outdated_member: u64,
    /// Many values share a text that only a dictionary of the database compresses.
    pub(super) shares_text: bool,
    /// Leaders serve followers from the log on disk, and send half of their snapshots in the stored form.
    pub(super) catches_up_from_disk: bool,
    /// The members erase compacted values without a request.
    pub(super) erases: bool,
    /// Selects the scenarios after convergence.
    pub(super) scenario: u64,
    /// One bit for each member id, which is set if that member has spare cores.
    pub(super) spare_cores: u64,
    /// Overrides the entries from which a batch is prepared.
    pub(super) min_job_entries: Option<usize>,
}

impl Settings {
    pub(super) fn cores_of(&self, member: u64) -> WritePolicy {
        if self.spare_cores >> (member % 64) & 1 == 1 {
            WritePolicy::ManyCores
        } else {
            WritePolicy::FewCores
        }
    }
}

/// Each run uses only some kinds of faults, so that those often coincide.
pub(super) fn plan(case: Case) -> (Settings, Vec<Fault>) {
    let mut rng = ChaCha8Rng::seed_from_u64(case.seed);
    let mut one_of = |choices: &[u64]| choices[rng.random_range(0..choices.len())];
    let has_replicas = case.seed >= FIRST_REPLICA_SEED;
    let has_witness = case.seed >= FIRST_WITNESS_SEED && !has_replicas;
    let mut settings = Settings {
        voters: [3, 1, 3, 5, 3][(case.seed % 5) as usize],
        learners: one_of(&[0, 0, 1, 2]),
        has_witness,
        has_replicas,
        quota_of_joiners: None,
        tick: TICK,
        election: ELECTION,
        segment_bytes: one_of(&[32 << 10, 64 << 10]),
        checkpoint_entries: one_of(&[5, 30, 200]),
        catch_up_entries: one_of(&[0, 10, 50]),
        applied_bytes_per_turn: one_of(&[300, 4 << 20]),
        checkpoint_turns: one_of(&[0, 5]) as u32,
        overlaps: one_of(&[0, 1]) == 1,
        write_depth: one_of(&[1, 2, 4]) as usize,
        sync_time: one_of(&[1, 4, 12]),
        slow_member: one_of(&[0, 1, 2, 3]),
        log_delay: one_of(&[0, 5]),
        apply_delay: one_of(&[0, 10, 50]),
        latency: one_of(&[2, 10, 30]),
        memory_bytes: None,
        retention: Some(one_of(&[0, 1000, 4000])).filter(|retention| *retention > 0),
        hash_check_interval: if case.seed % 3 == 2 { 7000 } else { 0 },
        shares_text: (FIRST_SHARED_TEXT_SEED..FIRST_LIVE_CORRUPTION_SEED).contains(&case.seed)
            && case.seed.is_multiple_of(2),
        catches_up_from_disk: (FIRST_DISK_CATCH_UP_SEED..FIRST_LIVE_CORRUPTION_SEED).contains(&case.seed)
            && !case.seed.is_multiple_of(4),
        erases: case.seed % 7 >= 4,
        scenario: case.seed,
        outdated_member: one_of(&[0, 1]),
        // The periods share no factor with those of the other settings.
        spare_cores: [ODD_IDS, u64::MAX, !ODD_IDS, ODD_IDS, 0, u64::MAX, 0][(case.seed % 7) as usize],
        min_job_entries: match case.seed % 11 {
            0..6 => Some(1),
            6..9 => Some(2),
            _ => None,
        },
    };
    let mut kinds: Vec<Kind> = KINDS
        .into_iter()
        .filter(|kind| matches!(kind, Kind::Crash | Kind::StalledAndIsolated) || rng.random_ratio(2, 3))
        .collect();
    if has_witness {
        (settings.voters, settings.learners) = (2, 0);
        settings.catches_up_from_disk = !case.seed.is_multiple_of(4);
        // Two members do not survive a disk that loses writes unnoticed, and there is no place for a third.
        kinds.retain(|kind| !matches!(kind, Kind::RollBack | Kind::MemberChange));
        kinds.extend(WITNESS_KINDS);
    }
    if has_replicas {
        settings.learners = 2;
        settings.catches_up_from_disk = !case.seed.is_multiple_of(4);
        kinds.push(Kind::PowerCut);
    }
    let flips_live_bits = case.seed >= FIRST_LIVE_CORRUPTION_SEED && !has_witness && !has_replicas;
    let mut faults = Vec::new();
    for number in 0..60 {
        let kind = kinds[rng.random_range(0..kinds.len())];
        let kind = if flips_live_bits && number % 3 > 0 { Kind::LiveBitFlip } else { kind };
        let longest = match kind {
            Kind::FullDisk => 40,
            Kind::BadNetwork | Kind::BadWitnessLink => 20,
            Kind::Pause => 8,
            Kind::StalledAndIsolated => 4,
            Kind::StalledDisk | Kind::StuckApply => [1, 3, 14][rng.random_range(0..3)],
            _ => [1, 4, 10][rng.random_range(0..3)],
        };
        // The others need time to elect a leader.
        let shortest = if kind == Kind::StalledAndIsolated { 2 * ELECTION } else { 1 };
        let lasts = rng.random_range(shortest..longest * ELECTION);
        let fault =
            Fault { kind, at: rng.random_range(FAULTS_START..FAULTS_END - lasts), lasts, seed: rng.random() };
        faults.extend((case.faults >> number & 1 == 1).then_some(fault));
    }
    // Every run has these. Beside a witness, the peer also gets time to go alone and to write.
    let longest = if has_witness { 2 * ELECTION } else { ELECTION };
    for number in 60..u64::BITS {
        let lasts = rng.random_range(1..longest);
        let at = rng.random_range(FAULTS_START..FAULTS_END - ELECTION - longest);
        let fault = Fault { kind: Kind::KillAfterResponse, at, lasts, seed: rng.random() };
        faults.extend((case.faults >> number & 1 == 1).then_some(fault));
    }
    (settings, faults)
}
