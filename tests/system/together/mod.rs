//! Features together: a seed draws the number of cores, the condition of a store, several features at once, and then
//! random requests with every option of the API. A model checks each response of the member and of the library, the
//! limits and the quota.
//!
//! `features.rs` has the table of features, and `requests.rs` that of the options. Over seven seeds, each feature must
//! have held together with every other feature and with every option. The quick size runs the fewest of these seeds
//! that have every feature between them.
//!
//! `GRAVEN_TOGETHER_SIZE` is a factor for the data. A seed repeats its requests, except where they follow what the
//! member does in the background.

mod conditions;
mod costs;
mod data;
mod features;
mod history;
mod library;
mod limits;
mod machine;
mod model;
mod quota;
mod replica;
mod requests;
mod run;
mod witness;

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use base::mutants::TransactionFault;
use features::{FEATURES, SEEDS_PER_GROUP, draw, named, seeds_with_every_feature};
use harness::test_size;
use harness::test_size::variable;
use run::{Run, block_on};
use server_base::admin_api::gravenpb::limits_client::LimitsClient;
use server_base::admin_api::gravenpb::{ListLimitsRequest, RemoveLimitRequest};
use tests::twin::PlantedFault;

const ROUNDS: usize = 6;

#[test]
fn features_hold_where_they_meet() -> Result<()> {
    let is_quick = test_size::has_usual_seeds() && !test_size::is_full();
    let range = test_size::seeds(0..SEEDS_PER_GROUP);
    let seeds = if is_quick { seeds_with_every_feature() } else { range.clone().collect() };
    let size = variable("GRAVEN_TOGETHER_SIZE").unwrap_or(1);
    let mut runs: Vec<BTreeSet<&str>> = Vec::new();
    let mut failed = Vec::new();
    for seed in seeds {
        let features = draw(seed);
        println!("seed {seed}: {:?}", features.iter().map(|feature| feature.name).collect::<Vec<_>>());
        let run = Run::prepare(seed, size, features).and_then(|mut run| {
            run.exercise(ROUNDS)?;
            Ok(run.close())
        });
        match run {
            Ok(covered) => runs.push(covered),
            Err(error) => {
                println!("seed {seed} fails: {error:?}");
                failed.push(seed);
            }
        }
    }
    if let Some(seed) = failed.first() {
        bail!("seeds {failed:?} fail; repeat one with GRAVEN_SEED={seed} GRAVEN_SEEDS=1");
    }
    let features = || FEATURES.iter().map(|feature| feature.name);
    if is_quick {
        for name in features().chain(requests::option_names()) {
            ensure!(runs.iter().any(|run| run.contains(name)), "no seed has `{name}`");
        }
    } else if range.start.next_multiple_of(SEEDS_PER_GROUP) + SEEDS_PER_GROUP <= range.end {
        for one in features() {
            for other in features().chain(requests::option_names()) {
                let have_met = runs.iter().any(|run| run.contains(one) && run.contains(other));
                ensure!(have_met, "no seed has both `{one}` and `{other}`");
            }
        }
    }
    Ok(())
}

fn assert_found(result: Result<()>, text: &str) {
    let error = format!("{:#}", result.expect_err("the planted fault is not found"));
    assert!(error.contains(text), "{error}");
}

#[test]
fn a_planted_fault_in_a_response_is_found() -> Result<()> {
    let mut run = Run::prepare(0, 1, Vec::new())?;
    for fault in [PlantedFault::Lease, PlantedFault::More, PlantedFault::PrevKv, PlantedFault::NestedResponse]
    {
        run.around = Box::new(move |_, _, send| {
            let mut response = send()?;
            fault.plant(&mut response);
            Ok(response)
        });
        assert_found(run.random_requests(1000), "differs from the model");
    }
    Ok(())
}

#[test]
fn a_planted_fault_in_the_library_is_found() {
    base::mutants::plant_fault(Some(TransactionFault::ReadsOwnDeletedRange.into()));
    assert_found(Run::prepare(0, 1, named(&["library"])).map(drop), "a transaction (subject) differs");
}

#[test]
fn a_member_that_ignores_a_limit_or_its_quota_is_found() -> Result<()> {
    let mut run = Run::prepare(0, 1, named(&["write limit", "full quota"]))?;
    let mut client = LimitsClient::new(run.channel());
    for limit in block_on(client.list(ListLimitsRequest::default()))?.into_inner().limits {
        let mut request = RemoveLimitRequest::default();
        request.target.clone_from(&limit.target);
        block_on(client.remove(request))?;
    }
    assert_found((0..10).try_for_each(|_| limits::exceed_writes(&mut run).map(drop)), "passed the limit");

    let mut run = Run::prepare(0, 1, named(&["full quota"]))?;
    run.quota.iter_mut().for_each(|quota| quota.bytes -= 400_000);
    assert_found(quota::fill(&mut run).map(drop), "passed the quota");
    Ok(())
}
