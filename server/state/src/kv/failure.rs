//! The error of a read or an apply.

use grpc::Status;

#[derive(Debug)]
pub enum Failure {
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
