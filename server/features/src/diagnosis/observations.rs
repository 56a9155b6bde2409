//! What is known about a cluster besides its members' facts.

use std::collections::BTreeMap;
use std::time::Duration;

use server_base::admin_api::gravenpb::{FailedRequests, MemberDetails, RecordedMember};

/// A member knows only `details` and `records`. The rest is what `gravenctl` sees as a client.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The first entry of a member counts.
    pub details: Vec<MemberDetails>,
    /// The responses to `record_request`. A record that was not read has only its error.
    pub records: Vec<RecordedMember>,
    /// The same with longer steps, for what began before the last `DEFAULT_SINCE`.
    pub long_records: Vec<RecordedMember>,
    /// How far findings look back.
    pub since: Duration,
    /// The advertised client URLs of the members that reported facts.
    pub client_urls: Vec<ClientUrlCheck>,
    /// By member id. Empty if no comparison was attempted.
    pub data: BTreeMap<u64, Result<DataReading, String>>,
    /// The cluster is the store of Kubernetes, and has never had users.
    pub is_kubernetes_store: bool,
}

/// The result of a request to an advertised client URL.
#[derive(Clone, Debug)]
pub struct ClientUrlCheck {
    /// The member that advertises the URL.
    pub member_id: u64,
    /// As in the member list.
    pub url: String,
    /// The id of the member that responds there, or the error.
    pub responder: Result<u64, String>,
}

/// The hash of a member's keys and history.
#[derive(Clone, Copy, Debug, Default)]
pub struct DataReading {
    /// The compact revision and the last revision of the hash. Only hashes of the same revisions can be compared.
    pub revisions: (i64, i64),
    /// As from `HashKV`.
    pub hash: u32,
    /// The applied index and the store's revision, if the member had nothing to apply during the reading.
    pub idle_at: Option<(u64, i64)>,
}

/// The totals of failed requests, by method and gRPC code.
#[derive(Clone, Debug, Default)]
pub struct FailureCounts(BTreeMap<(String, String), u64>);

impl FailureCounts {
    /// From method, code and total.
    pub fn new<'a>(totals: impl IntoIterator<Item = (&'a str, &'a str, u64)>) -> FailureCounts {
        FailureCounts(
            totals.into_iter().map(|(method, code, total)| ((method.into(), code.into()), total)).collect(),
        )
    }

    /// The failures after the `earlier` reading.
    pub fn since(&self, earlier: &FailureCounts) -> Vec<FailedRequests> {
        let failed = self.0.iter().map(|(key, total)| FailedRequests {
            method: key.0.clone(),
            code: key.1.clone(),
            count: total.saturating_sub(earlier.0.get(key).copied().unwrap_or(0)),
        });
        failed.filter(|failed| failed.count > 0).collect()
    }
}
