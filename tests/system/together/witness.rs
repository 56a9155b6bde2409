//! The step that gives the member a peer and a witness.

use anyhow::{Result, ensure};
use cluster_tests::{Plan, Role};
use harness::test_support::{server_binary, until};
use server_base::admin_api::gravenpb::witness_client::WitnessClient;
use server_base::admin_api::gravenpb::{AddWitnessRequest, WitnessStatusRequest};

use super::replica;
use super::run::{Run, block_on};
use crate::library::directory::publish_peer_url;

/// In each of the states: with the peer, and without it.
const REQUESTS: usize = 12;

/// The peer fails, returns and gets the same hash. It then fails again, so the member is alone for the rest of the run.
pub(crate) fn go_alone(run: &mut Run) -> Result<bool> {
    let hub = run.hub.insert(block_on(Plan::of(1).start())?);
    let request = AddWitnessRequest { url: format!("{}/site", hub[0].client_url()) };
    if run.replica.is_some() {
        let result = block_on(WitnessClient::new(run.channel()).add(request.clone()));
        ensure!(result.is_err(), "a witness was added beside a replica");
        replica::compare_and_remove(run)?;
    }
    block_on(publish_peer_url(run.member()))?;
    let peer = block_on(run.cluster.join(server_binary(), Role::Learner))?;
    block_on(run.cluster.promote(peer))?;
    run.limits.peers = 1;
    block_on(WitnessClient::new(run.channel()).add(request))?;
    run.random_requests(REQUESTS)?;

    lose(run, peer)?;
    run.cluster[peer].start()?;
    block_on(run.cluster[peer].ready())?;
    block_on(run.cluster.converged())?;
    lose(run, peer).map(|()| true)
}

/// The first requests wait until the member has gone alone.
fn lose(run: &mut Run, peer: usize) -> Result<()> {
    run.cluster[peer].kill()?;
    run.random_requests(REQUESTS)?;
    let mut client = WitnessClient::new(run.channel());
    let request = WitnessStatusRequest { local: true };
    block_on(until("the member is alone", async || {
        Ok(client.status(request).await?.get_ref().members.iter().any(|view| view.is_alone))
    }))?;
    Ok(())
}
