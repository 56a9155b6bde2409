//! Clients that are rejected, or that are sent to a wrong address.

use base::text;
use server_base::admin_api::gravenpb::finding::Severity::{Note, Warning};
use server_base::admin_api::gravenpb::{FailedRequests, MemberDetails, MemberFacts, MemberReport};

use crate::diagnosis::ClientUrlCheck;
use crate::diagnosis::cluster::{Cluster, Findings, Problem, recent};
use crate::diagnosis::diagnostic_record::{GAP_MS, sender};
use crate::diagnosis::words::{OWN_METHODS, display_name, millis, remedy_for_rejection};

/// In two minutes.
const MANY_REJECTED_CONNECTIONS: u64 = 3;
/// Of one method, with one code.
const MANY_FAILED_REQUESTS: u64 = 10;

pub(super) fn apply(cluster: &Cluster, findings: &mut Findings) {
    for member in cluster.members() {
        let checks = cluster.observations.client_urls.iter().filter(|check| check.member_id == member.id);
        for problem in checks.filter_map(|check| client_url(cluster, member, check)) {
            findings.add(&[member], problem);
        }
    }
    findings.for_each(cluster, |facts| rejected_connections(cluster.details(facts.member_id)?, Port::Client));
    findings.for_each(cluster, |facts| {
        let failed =
            cluster.details(facts.member_id).into_iter().flat_map(|details| &details.failed_requests);
        failed.filter_map(|failed| rejected_requests(cluster, facts, failed)).collect::<Vec<_>>()
    });
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Port {
    Client,
    Peer,
}

pub(super) fn rejected_connections(details: &MemberDetails, port: Port) -> Option<Problem> {
    let all = || details.rejected_connections.iter().filter(|one| one.is_peer_port == (port == Port::Peer));
    let count = all().fold(0_u64, |sum, one| sum.saturating_add(one.count));
    let most = all().max_by_key(|one| one.count).filter(|_| count >= MANY_REJECTED_CONNECTIONS)?;
    let (code, kind, file) = match port {
        Port::Client => ("clients-rejected", "client", "--trusted-ca-file"),
        Port::Peer => ("peers-rejected", "peer", "--peer-trusted-ca-file"),
    };
    let count = text::count(count);
    let mut cause = format!("at least {count} TLS handshakes failed on the {kind} port within two minutes");
    if !most.address.is_empty() {
        cause += &format!(", {} of them from {}", text::count(most.count), most.address);
    }
    if !most.last_error.is_empty() {
        cause += &format!(" ({})", most.last_error);
    }
    let remedy = format!(
        "Check that the {kind} uses https, and the dates, names and CA ({file}) of both sides' certificates. Under \
         kubeadm, `kubeadm certs check-expiration` lists them."
    );
    Some(Problem::new(Warning, code, cause, remedy))
}

/// Other codes are normal, such as that of a compacted revision, or are the effects of other findings.
fn rejected_requests(cluster: &Cluster, facts: &MemberFacts, failed: &FailedRequests) -> Option<Problem> {
    let FailedRequests { method, code, count } = failed;
    if *count < MANY_FAILED_REQUESTS || OWN_METHODS.contains(&method.as_str()) {
        return None;
    }
    let remedy = remedy_for_rejection(method, code).filter(|_| code != "OutOfRange" && code != "NotFound")?;
    let window = millis(recent(facts).window_ms);
    let own = cluster.timeline(facts.member_id);
    let now_ms = own.map_or(0, |own| own.now_ms);
    let from = sender(own.as_slice(), &format!("{method} {code}"), (now_ms - GAP_MS, now_ms));
    let count = text::count(*count);
    let cause = format!("{count} {method} requests were rejected with {code} in the last {window}{from}");
    Some(Problem::new(Warning, "requests-rejected", cause, remedy))
}

fn is_local(url: &str) -> bool {
    ["//localhost:", "//127.", "//0.0.0.0:", "//[::1]:", "//[::]:"].iter().any(|host| url.contains(host))
}

/// A caller behind a tunnel reaches no advertised URL, so a failure alone does not show that the URL is wrong.
fn client_url(cluster: &Cluster, member: &MemberReport, check: &ClientUrlCheck) -> Option<Problem> {
    let (url, checks) = (&check.url, &cluster.observations.client_urls);
    let is_right = |check: &ClientUrlCheck| check.responder == Ok(check.member_id);
    let is_load_balancer =
        !is_local(url) && cluster.examined().all(|(other, _)| other.client_urls.contains(url));
    let (is_wrong, problem) = match &check.responder {
        Ok(id) if *id == member.id => return None,
        Ok(id) => match cluster.members().iter().find(|other| other.id == *id) {
            Some(_) if is_load_balancer => return None,
            Some(other) => (true, format!("leads to the member {}", display_name(other))),
            None => (true, "leads to another cluster".to_owned()),
        },
        Err(error) => {
            let ports = cluster.details(member.id).map_or(&[][..], |details| &details.client_ports);
            let has_other_port = !ports.is_empty() && !ports.iter().any(|port| url.ends_with(port));
            let is_only_local = is_local(url) && !member.peer_urls.iter().any(|url| is_local(url));
            let is_wrong = has_other_port || is_only_local || checks.iter().any(is_right);
            (is_wrong, format!("does not respond to this machine ({error})"))
        }
    };
    let has_right_url = checks.iter().any(|other| other.member_id == member.id && is_right(other));
    let severity = if is_wrong && !has_right_url { Warning } else { Note };
    let code = if severity == Warning { "wrong-client-url" } else { "client-url-unreachable" };
    let remedy = "Compare --advertise-client-urls with --listen-client-urls, the certificate, DNS and the firewall. \
             Clients that take their endpoints from the member list use this URL.";
    Some(Problem::new(severity, code, format!("the advertised client URL {url} {problem}"), remedy))
}
