//! The gRPC metadata that Graven's learners and replicas add to etcd's calls.

use features::diagnosis::age_of_data;
use server_base::admin_api::gravenpb::ReplicaFacts;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response};

use crate::cli::{Mode, note};

/// With the default election timeout, a replica that follows its leader reports less.
const NOTED_LAG_MS: u64 = 1000;

/// Lets a learner serve a defragmentation or a hash. For etcdctl it rejects them, as in etcd.
pub(super) fn allow_learner<M>(mut request: Request<M>, mode: Mode) -> Request<M> {
    if mode == Mode::Native {
        request.metadata_mut().insert("graven-learner", MetadataValue::from_static("true"));
    }
    request
}

pub(super) fn is_stale(replica: &ReplicaFacts) -> bool {
    replica.lag_ms.is_none_or(|lag_ms| lag_ms >= NOTED_LAG_MS)
}

/// Says how old the data is, if the response is from a replica that is behind.
pub(super) fn note_staleness<T>(response: &Response<T>, mode: Mode) {
    let Some(value) = response.metadata().get("graven-staleness-ms") else { return };
    let lag_ms = value.to_str().ok().and_then(|text| text.parse().ok());
    let replica = ReplicaFacts { lag_ms, ..ReplicaFacts::default() };
    if mode == Mode::Native && is_stale(&replica) {
        note(&age_of_data(replica));
    }
}
