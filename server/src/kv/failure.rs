//! Why a read or an apply gives no answer.

use front::grpc::Status;

/// A refusal to tell the client, or storage that can't be trusted any more.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The client's business.
    Rejected(Status),
    /// The member's end: storage is damaged.
    Storage(engine::Error),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::Rejected(status)
    }
}

impl From<engine::Error> for Failure {
    fn from(error: engine::Error) -> Failure {
        Failure::Storage(error)
    }
}
