//! Each planted fault of the store, and the campaign that must find it. The faults that only the tree's tests find are
//! in `src/btree/tests`.

use base::mutants::EngineFault;

use super::power_cuts::Start;
use super::{corruption, disk_failures, live_corruption, power_cuts, restart};
use crate::campaign::{Campaign, assert_all_found};
use crate::model::canaries;

const POWER_CUTS: Campaign = || power_cuts::campaign(0..60, Start::Empty).map(drop);
const RESTARTS: Campaign = || restart::campaign(0..30).map(drop);
const DISK_FAILURES: Campaign = || disk_failures::campaign().map(drop);
const EVERY_EIO: Campaign = || disk_failures::eio_campaign().map(drop);
const CORRUPTION: Campaign = || corruption::campaign(harness::test_size::sized(2000, 20_000)).map(drop);
const LIVE_CORRUPTION: Campaign = || live_corruption::campaign(60).map(drop);
const MODEL: Campaign = canaries::model;

#[test]
fn every_planted_fault_is_found() {
    assert_all_found(&[
        (EngineFault::MetaBeforeData, "power cuts", POWER_CUTS),
        (EngineFault::ReuseBeforeDurable, "power cuts", POWER_CUTS),
        (EngineFault::NoMetaSync, "power cuts", POWER_CUTS),
        (EngineFault::FreeMapOmitsPages, "power cuts", POWER_CUTS),
        (EngineFault::FreeMapOmitsPages, "power cuts after an upgrade", || {
            power_cuts::campaign(0..60, Start::EarlierRelease).map(drop)
        }),
        (EngineFault::OpensUnsynced, "restarts, then power cuts", RESTARTS),
        (EngineFault::OpensFromCache, "restarts, then power cuts", RESTARTS),
        (EngineFault::DictionaryFreedEarly, "power cuts", || {
            power_cuts::campaign(4..60, Start::Empty).map(drop)
        }),
        (EngineFault::DictionaryNotDurable, "power cuts", POWER_CUTS),
        (EngineFault::NotPoisoned, "disk failures", DISK_FAILURES),
        (EngineFault::TrustsAfterFailure, "disk failures", EVERY_EIO),
        (EngineFault::FreesInFlightValue, "power cuts", POWER_CUTS),
        (EngineFault::ChecksumUnchecked, "corruption", CORRUPTION),
        (EngineFault::IgnoresParentChecksum, "corruption", CORRUPTION),
        (EngineFault::VerificationNeverExpires, "corruption of an open file", LIVE_CORRUPTION),
        (EngineFault::UsesOldVerification, "corruption of an open file", LIVE_CORRUPTION),
        (EngineFault::CopyUnverified, "corruption of an open file", LIVE_CORRUPTION),
        (EngineFault::CountDrifts, "the model", MODEL),
        (EngineFault::DropsNewestTombstone, "the model", MODEL),
        (EngineFault::WalkTooFar, "the model", MODEL),
        (EngineFault::LeaseNotDetached, "the model", MODEL),
        (EngineFault::LabelTooHigh, "the model", MODEL),
        (EngineFault::StaleLongKeyLease, "the model", MODEL),
        (EngineFault::StayingHeadUnchanged, "the model", MODEL),
        (EngineFault::TailNotInCheckpoint, "the model", MODEL),
        (EngineFault::PruningLosesRecord, "the model", MODEL),
        (EngineFault::RepackedAsAppended, "the model", MODEL),
        (EngineFault::ContinuedAsAppended, "the model", MODEL),
        (EngineFault::SearchOffByOne, "the model", MODEL),
        (EngineFault::TailGrowsInView, "the model", MODEL),
    ]);
}
