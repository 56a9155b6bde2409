//! Asks the given endpoints, then the client URLs of members without facts, and merges the responses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use features::diagnosis::{Cluster, Endpoint, EtcdSettings};
use futures_util::future::{join_all, try_join_all};
use server_base::admin_api::gravenpb::member_report::Probe::Silent;
use server_base::admin_api::gravenpb::{Finding, MemberDetails, MemberFacts, MemberReport, RecordedMember};

use super::probe::{Probe, Source, View};
use crate::cli::Exit;
use crate::ctl::client::Client;

pub(super) struct Survey {
    /// Those of `--endpoints` come first.
    probes: Vec<Probe>,
    given: usize,
}

impl Survey {
    /// Asks concurrently, so that a dead endpoint delays no other.
    /// If a member reports only totals, all are asked again after `sample`.
    pub(super) async fn run(client: &Client, sample: Duration) -> Result<Survey, Exit> {
        let mut probes = Vec::from_iter(client.endpoints().iter().map(|address| Probe::new(client, address)));
        let first = probes.iter_mut().map(|probe| async move {
            probe.log_in().await?;
            probe.ask().await;
            Ok::<_, Exit>(())
        });
        try_join_all(first).await?;
        let mut survey = Survey { given: probes.len(), probes };

        // As with `endpoint status --cluster`, the listed URLs get the token but not the password.
        let logged_in = survey.logged_in().unwrap_or(client);
        let members = survey.members();
        let urls =
            members.iter().filter(|member| member.facts.is_none()).flat_map(|member| &member.client_urls);
        let listed = urls.filter(|url| survey.probe_at(url).is_none()).map(|url| Probe::new(logged_in, url));
        let mut listed: Vec<Probe> = listed.collect();
        join_all(listed.iter_mut().map(Probe::ask)).await;
        survey.probes.extend(listed);

        if survey.views().any(|view| view.source != Source::Diagnose) && !sample.is_zero() {
            tokio::time::sleep(sample).await;
            join_all(survey.probes.iter_mut().filter(|probe| probe.view.is_ok()).map(Probe::ask)).await;
        }
        Ok(survey)
    }

    pub(super) fn cluster(&self) -> Cluster {
        let mut endpoints: Vec<_> = self.views().filter_map(|view| view.limit.clone()).collect();
        for probe in &self.probes[..self.given] {
            let address = probe.address().to_owned();
            endpoints.extend(match &probe.view {
                Err(_) if probe.diagnosis.is_some() => probe.diagnosis.clone(),
                Err(error) => Some(Endpoint::Unreachable { address, error: error.clone() }),
                Ok(view) if self.is_foreign(view) => {
                    Some(Endpoint::Foreign { address, cluster_id: view.cluster_id })
                }
                Ok(_) => None,
            });
        }
        Cluster::new(self.members(), endpoints)
    }

    pub(super) async fn etcd_settings(&self) -> Vec<EtcdSettings> {
        join_all(self.responding().map(Probe::etcd_settings)).await.into_iter().flatten().collect()
    }

    /// Each member collects the records of its peers, so a second one is asked only for those that are missing.
    /// A record that could not be read has only its error.
    pub(super) async fn records(&self, since: Duration) -> Vec<RecordedMember> {
        let mut records = BTreeMap::<u64, RecordedMember>::new();
        let is_read = |record: &RecordedMember| record.error.is_empty();
        let asked = self.responding().filter_map(|probe| {
            let view = probe.view.as_ref().ok().filter(|view| view.source == Source::Diagnose)?;
            Some((view.member_id, probe))
        });
        for (id, probe) in asked {
            if records.get(&id).is_some_and(is_read) {
                continue;
            }
            let new = probe.records(since).await.unwrap_or_else(|error| {
                let ids = self.members().into_iter().map(|member| member.id);
                ids.map(|id| RecordedMember { id, error: error.clone(), ..RecordedMember::default() })
                    .collect()
            });
            for record in new {
                if !records.get(&record.id).is_some_and(is_read) {
                    records.insert(record.id, record);
                }
            }
        }
        records.into_values().collect()
    }

    pub(super) fn logged_in(&self) -> Option<&Client> {
        self.probes.iter().map(|probe| &probe.client).find(|client| client.token().is_some())
    }

    fn responding(&self) -> impl Iterator<Item = &Probe> {
        self.probes.iter().filter(|probe| probe.view.as_ref().is_ok_and(|view| !self.is_foreign(view)))
    }

    pub(super) fn responding_addresses(&self) -> Vec<&str> {
        self.responding().map(Probe::address).collect()
    }

    pub(super) fn findings_of_members(&self) -> impl Iterator<Item = Finding> {
        self.views().flat_map(|view| view.findings.iter().cloned())
    }

    /// The best details of each member come first.
    pub(super) fn details(&self, etcd_settings: &[EtcdSettings]) -> Vec<MemberDetails> {
        let mut all: Vec<_> =
            self.views().flat_map(|view| view.details.iter().map(move |one| (view, one))).collect();
        all.sort_by_key(|(view, details)| (view.source, view.member_id != details.member_id));
        let complete = |(_, details): (_, &MemberDetails)| {
            let Some(etcd) = etcd_settings.iter().find(|etcd| etcd.member_id == details.member_id) else {
                return details.clone();
            };
            let MemberDetails { settings, forces_new_cluster, .. } = etcd.details();
            MemberDetails { settings, forces_new_cluster, ..details.clone() }
        };
        all.into_iter().map(complete).collect()
    }

    pub(super) async fn is_kubernetes_store(&self, settings: &[EtcdSettings]) -> bool {
        let Some(probe) = self.responding().find(|probe| probe.has_no_users()) else { return false };
        settings.iter().any(EtcdSettings::is_from_kubeadm) || probe.has_kubernetes_keys().await
    }

    fn probe_at(&self, url: &str) -> Option<&Probe> {
        let without_scheme = url.split_once("://").map(|(_, rest)| rest);
        self.probes.iter().find(|probe| probe.address() == url || Some(probe.address()) == without_scheme)
    }

    /// The cluster is that of most given endpoints, or else of the first.
    fn is_foreign(&self, view: &View) -> bool {
        let given = self.probes[..self.given].iter().filter_map(|probe| probe.view.as_ref().ok());
        let ids: Vec<u64> = given.map(|view| view.cluster_id).filter(|id| *id != 0).collect();
        let chosen = ids.iter().min_by_key(|id| Reverse(ids.iter().filter(|other| other == id).count()));
        view.cluster_id != 0 && chosen.is_some_and(|id| *id != view.cluster_id)
    }

    fn views(&self) -> impl Iterator<Item = &View> {
        self.probes.iter().filter_map(|probe| probe.view.as_ref().ok()).filter(|view| !self.is_foreign(view))
    }

    /// The newest member list that has names, with the best facts about each member.
    fn members(&self) -> Vec<MemberReport> {
        let newest = self.views().max_by_key(|view| {
            let has_names = view.members.iter().any(|member| !member.name.is_empty());
            (has_names, view.facts(view.member_id).map(|facts| facts.applied_index))
        });
        let complete = |listed: &MemberReport| {
            let facts = self.facts(listed.id);
            let (error, probe) = if facts.is_some() { Default::default() } else { self.failure(listed) };
            MemberReport { facts, error, probe, ..listed.clone() }
        };
        newest.map(|view| view.members.iter().map(complete).collect()).unwrap_or_default()
    }

    fn facts(&self, id: u64) -> Option<MemberFacts> {
        let views = self.views().filter(|view| view.facts(id).is_some());
        let view = views.min_by_key(|view| (view.source, view.member_id != id))?;
        let mut facts = view.facts(id)?.clone();
        // etcd does not export the drift between its members, but it dates its responses.
        for peer in facts.peers.iter_mut().filter(|peer| peer.clock_drift_ms == 0) {
            let other = self.views().find(|view| view.member_id == peer.id);
            let other = other.and_then(|view| view.clock_offset.as_ref());
            if let Some((own, other)) = view.clock_offset.as_ref().zip(other) {
                peer.clock_drift_ms = least_drift(own, other);
            }
        }
        Some(facts)
    }

    /// The error and the probe of a member without facts. The error is empty if it responds to its peers.
    fn failure(&self, member: &MemberReport) -> (String, i32) {
        let peers = self.views().filter(|view| view.source == Source::Diagnose);
        // A member is silent only if no peer has found more.
        let rank = |report: &&MemberReport| {
            (!report.error.is_empty(), report.probe() == Silent, Reverse(report.probe))
        };
        if let Some(report) = peers.filter_map(|view| view.member(member.id)).min_by_key(rank) {
            return (report.error.clone(), report.probe);
        }
        let direct = member.client_urls.iter().find_map(|url| self.probe_at(url)?.view.as_ref().err());
        (direct.cloned().unwrap_or_else(|| "its client URL is unknown".to_owned()), 0)
    }
}

/// How far the other clock is ahead at least, given the bounds of both. 0 if they may be equal.
fn least_drift(own: &RangeInclusive<i64>, other: &RangeInclusive<i64>) -> i64 {
    (other.start() - own.end()).max(0) + (other.end() - own.start()).min(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_no_clock_drift() {
        let drifts = [-9000..=500, 4000..=5000, -5000..=-4000].map(|other| least_drift(&(0..=1000), &other));
        assert_eq!(drifts, [0, 3000, -4000]);
    }
}
