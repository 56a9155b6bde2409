//! The error of a read or an apply.

use grpc::Status;

/// Why a request has no response.
#[derive(Debug)]
pub enum Failure {
    /// The request was rejected, and has changed nothing.
    Rejected(Status),
    /// Storage is corrupt, and the member must stop.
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
