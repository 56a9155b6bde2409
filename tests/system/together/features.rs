//! The table of features. A new row meets all the others, and every option of the requests.

use anyhow::Result;
use cluster_tests::Plan;
use tests::SeededRng;

use super::run::Run;
use super::{conditions, library, limits, machine, quota, replica, witness};
use Stage::{Change, Create, Once, Ready, Round};

/// A condition of a store or its member.
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    /// Adds the flags of all members.
    pub(crate) plan: fn(Plan) -> Plan,
    pub(crate) steps: &'static [(Stage, Step)],
}

/// Leaves the member running. Returns true if it has seen that the feature holds, as one step of each feature must.
pub(crate) type Step = fn(&mut Run) -> Result<bool>;

/// When a step is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Before the first start.
    Create,
    /// After the data is loaded, in random order.
    Change,
    /// After those, in the order of the table.
    Ready,
    /// In each round of requests.
    Round,
    /// In a random round, and in each later one until it returns true.
    Once,
}

const fn feature(name: &'static str, steps: &'static [(Stage, Step)]) -> Feature {
    Feature { name, plan: |plan| plan, steps }
}

pub(crate) const FEATURES: &[Feature] = &[
    feature("upgraded", &[(Create, conditions::upgrade)]),
    feature("restored", &[(Change, conditions::restore)]),
    feature("received as a snapshot", &[(Change, conditions::replace_member)]),
    feature("killed", &[(Change, conditions::kill)]),
    feature("library", &[(Change, library::use_library)]),
    Feature {
        plan: |plan| plan.flags(&["--compression=true", "--uncompressed-prefixes=secret/"]),
        ..feature("compressed", &[(Ready, conditions::await_compression)])
    },
    feature("expired lease", &[(Change, library::expire_lease)]),
    feature("revoked leases", &[(Once, conditions::revoke_lease), (Once, conditions::revoke_lease)]),
    feature("size limits", &[(Change, limits::limit_sizes), (Once, limits::exceed_size)]),
    feature("write limit", &[(Change, limits::limit_writes), (Once, limits::exceed_writes)]),
    feature("read limit", &[(Change, limits::limit_reads), (Once, limits::exceed_reads)]),
    feature(
        "quota compaction",
        &[(Ready, quota::set_quota_with_compaction), (Once, quota::write_and_delete)],
    ),
    feature("full quota", &[(Ready, quota::set_quota), (Once, quota::fill)]),
    feature("amid compaction", &[(Once, conditions::amid_compaction)]),
    feature("amid defragmentation", &[(Once, conditions::amid_defragmentation)]),
    feature("with a replica", &[(Ready, replica::add), (Round, replica::share_requests)]),
    Feature {
        plan: Plan::on_disk,
        ..feature("cold", &[(Ready, conditions::evict), (Round, conditions::has_read_device)])
    },
    feature("alone with a witness", &[(Once, witness::go_alone)]),
    feature("threads fail to start", &[(Create, machine::fail_threads), (Once, machine::exhaust_threads)]),
    Feature {
        plan: |plan| plan.file_variable("ETCD_AUDIT_LOG_PATH", "audit"),
        ..feature("audit log", &[(Once, conditions::is_audited)])
    },
];

/// Each feature is in four of seven consecutive seeds, so any two features share a seed.
pub(crate) const SEEDS_PER_GROUP: u64 = 7;

/// No two features have the same four seeds, so each also runs without any other one.
pub(crate) fn draw(seed: u64) -> Vec<&'static Feature> {
    let mut rng = SeededRng::new(seed / SEEDS_PER_GROUP);
    let mut choices: Vec<u32> = (0..1 << SEEDS_PER_GROUP).filter(|set: &u32| set.count_ones() == 4).collect();
    assert!(FEATURES.len() <= choices.len(), "so many features need a larger group");
    choices.sort_by_cached_key(|_| rng.next_u64());
    let features = FEATURES.iter().zip(choices);
    features.filter(|(_, set)| set >> (seed % SEEDS_PER_GROUP) & 1 == 1).map(|(feature, _)| feature).collect()
}

/// The fewest seeds of the first group that have every feature between them.
pub(crate) fn seeds_with_every_feature() -> Vec<u64> {
    let drawn: Vec<_> = (0..SEEDS_PER_GROUP).map(draw).collect();
    let has = |seed: u64, name| drawn[seed as usize].iter().any(|feature| feature.name == name);
    (0..1_u32 << SEEDS_PER_GROUP)
        .map(|set| (0..SEEDS_PER_GROUP).filter(|seed| set >> seed & 1 == 1).collect::<Vec<_>>())
        .filter(|seeds| FEATURES.iter().all(|feature| seeds.iter().any(|seed| has(*seed, feature.name))))
        .min_by_key(Vec::len)
        .expect("the whole group has every feature")
}

/// In the order of the table.
pub(crate) fn named(names: &[&str]) -> Vec<&'static Feature> {
    let features: Vec<_> = FEATURES.iter().filter(|feature| names.contains(&feature.name)).collect();
    assert_eq!(features.len(), names.len(), "not all of {names:?} are features");
    features
}
