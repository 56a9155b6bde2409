//! Why nobody was found, in etcd's words where it has some.

/// What asking again would not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The DNS has no answer.
    #[error("{0}")]
    Dns(String),
    /// No record leads to the URLs that this member advertises.
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotInRecords(String),
    /// Two lists of URLs lead to different places.
    #[error("{0}")]
    OtherUrls(String),
    /// Nobody has prepared the token.
    #[error("discovery: size key not found")]
    NoSize,
    /// The size is no number above zero.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Enough others have come first.
    #[error("discovery: cluster is full")]
    Full,
    /// An endpoint, a file or the login can't be used.
    #[error("{0}")]
    Unusable(String),
}
