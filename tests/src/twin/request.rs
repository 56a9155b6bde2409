//! The requests and responses of the twin run.

use api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, HashKvRequest, HashKvResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};

use super::step::{Step, Summary};

/// One step of a twin run.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    /// Grants a lease that would expire during the run (or whose id the server chooses), keeps it alive once and revokes it.
    LeaseRoundTrip(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseTimeToLive(LeaseTimeToLiveRequest),
    LeaseLeases,
    LeaseKeepAlive(i64),
    HashKv(HashKvRequest),
    Alarm(AlarmRequest),
    /// A call of any other method.
    Other(Step),
    /// Raises alarms, sends requests that have one response each, and clears the alarms.
    UnderAlarms(Vec<AlarmMember>, Vec<Request>),
    /// Creates a watcher on the stream with this number.
    Watch(usize, WatchCreateRequest),
    CancelWatch(usize, i64),
    /// A barrier, then a progress request on the stream that has no watcher with a future start revision.
    Progress,
}

/// A server's response.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Range(RangeResponse),
    /// All chunks merged, and whether only the last one had a header.
    RangeStream(RangeResponse, bool),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRoundTrip(LeaseGrantResponse, Option<LeaseKeepAliveResponse>, LeaseRevokeResponse),
    LeaseRevoke(LeaseRevokeResponse),
    LeaseTimeToLive(LeaseTimeToLiveResponse),
    LeaseLeases(LeaseLeasesResponse),
    LeaseKeepAlive(Option<LeaseKeepAliveResponse>),
    HashKv(HashKvResponse),
    Alarm(AlarmResponse),
    Other(Summary),
    /// Watch responses without events.
    Watch(Vec<WatchResponse>),
    /// An error code and its text.
    Rejected(i32, String),
}

impl Request {
    /// The name of the RPC, for the report.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Range(_) => "Range",
            Self::RangeStream(_) => "RangeStream",
            Self::Put(_) => "Put",
            Self::DeleteRange(_) => "DeleteRange",
            Self::Txn(_) => "Txn",
            Self::Compact(_) => "Compact",
            Self::LeaseGrant(_) => "LeaseGrant",
            Self::LeaseRoundTrip(_) => "LeaseGrant, KeepAlive, Revoke",
            Self::LeaseRevoke(_) => "LeaseRevoke",
            Self::LeaseTimeToLive(_) => "LeaseTimeToLive",
            Self::LeaseLeases => "LeaseLeases",
            Self::LeaseKeepAlive(_) => "LeaseKeepAlive",
            Self::HashKv(_) => "HashKV",
            Self::Alarm(_) => "Alarm",
            Self::Other(step) => step.name(),
            Self::UnderAlarms(..) => "Alarm, others, Alarm",
            Self::Watch(..) => "Watch create",
            Self::CancelWatch(..) => "Watch cancel",
            Self::Progress => "Watch progress",
        }
    }
}

impl From<tonic::Status> for Response {
    fn from(status: tonic::Status) -> Self {
        Self::Rejected(i32::from(status.code()), status.message().to_owned())
    }
}
