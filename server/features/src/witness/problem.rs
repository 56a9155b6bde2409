//! Why a witness cannot be used, and what an operator does about it.

/// Text from a store is truncated to this length.
const MAX_REASON_CHARS: usize = 600;

/// Why a witness cannot be used. No text contains a secret, or any part of the stored value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The URL, a flag, a variable or one of their files is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A request to the store has failed or timed out.
    #[error("the witness is unreachable: {0}")]
    Unreachable(String),
    /// The same, at a hub whose URL has `http://`.
    #[error("the witness is unreachable: {0}")]
    UnreachableWithoutTls(String),
    /// The hub has no space for the record.
    #[error("the witness is unreachable: {0}")]
    HubFull(String),
    /// The bucket does not exist.
    #[error("the witness is unreachable: {0}")]
    NoBucket(String),
    /// The store rejects this member's credentials.
    #[error("the witness's store denies access: {0}")]
    Denied(String),
    /// A request takes longer than this.
    #[error("the witness's store is too slow for a failover: no response within {0:?}")]
    TooSlow(std::time::Duration),
    /// A new connection would be rejected.
    #[error("the certificate in --witness-cert has expired")]
    Expired,
    /// There is no record.
    #[error("the witness's record is missing")]
    Missing,
    /// The stored value is not a record that this release reads.
    #[error("the value at the witness's URL is not a valid record: {0}")]
    Malformed(String),
    /// The record has another cluster's ID.
    #[error("the witness's record belongs to another cluster, {cluster:x}")]
    Foreign {
        /// The ID in the record.
        cluster: u64,
    },
    /// The record has this cluster's ID, but comes from another `witness add`.
    #[error("the witness's record was replaced by that of another witness with this cluster's ID")]
    Replaced,
    /// The record is, or once was, older than one that this member has seen.
    #[error("the witness's record was older than one that this member has seen, so it is not trusted")]
    Older,
    /// A clone writes the record too, or this cluster comes from restored disks.
    #[error("the witness's record was written by another copy of this cluster")]
    Copied,
    /// The witness was removed, or a member was forced to run without it or has found it older.
    #[error(
        "the witness's record is retired: the other member was forced, has removed the witness, or has found the \
         record restored from a backup"
    )]
    Retired,
    /// A new record would overwrite one that is not retired.
    #[error("the URL already has the record of a witness of cluster {cluster:x}")]
    InUse {
        /// The ID in the record.
        cluster: u64,
    },
    /// The key is in the cluster that needs the witness.
    #[error("the URL leads to this cluster itself, or to one with the same ID")]
    OwnCluster,
    /// The store has failed the check of its conditional writes.
    #[error("the store does not honor conditional writes: {0}")]
    IgnoresConditions(&'static str),
}

impl Problem {
    /// What an operator does.
    pub fn remedy(&self) -> &'static str {
        match self {
            Problem::Invalid(_) => "correct the URL, or the member's --witness-* flags and their files",
            Problem::HubFull(_) => {
                "the hub is full: free space there, and disarm its NOSPACE alarm if it has one"
            }
            Problem::TooSlow(_) => "check the store and the link to it, or choose a nearer store",
            Problem::Expired => "renew the certificate; the member reads the new file by itself",
            Problem::NoBucket(_) => "create the bucket, or correct its name in the URL",
            Problem::UnreachableWithoutTls(_) => {
                "check that the store runs, that this member reaches it, and whether it needs https:// in the URL"
            }
            Problem::Unreachable(_) => {
                "check that the store runs, that this member reaches it, and for TLS the member's --witness-cacert"
            }
            Problem::Denied(_) => {
                "check the member's --witness-* flags or the bucket's variables; its user must read and write the \
                 key or object, and in S3 also list the bucket"
            }
            Problem::Missing | Problem::Older => {
                "while both members run, replace the witness: `gravenctl witness remove`, then `gravenctl witness \
                 add URL`; do not restore the record from a backup"
            }
            Problem::Malformed(_) | Problem::Foreign { .. } => {
                "give this cluster a URL that nothing else writes to: while both members run, `gravenctl witness \
                 remove` if it has a witness, then `gravenctl witness add URL`"
            }
            Problem::Replaced | Problem::Retired => {
                "if the other member was forced, move this member's data aside and keep it: it may be the only copy \
                 of some writes. Then add this member to that cluster again. If no member was forced, while both \
                 run, `gravenctl witness remove`, then `gravenctl witness add URL`"
            }
            Problem::Copied => {
                "if machines were restored, writes may be missing: keep their later disks. Stop any clone; then, while \
                 both members run, `gravenctl witness remove`, and `gravenctl witness add URL`"
            }
            Problem::InUse { .. } => {
                "choose another URL; or, if that cluster no longer uses the record, as after a restore or an \
                 interrupted `witness add`, delete the key or object and try again"
            }
            Problem::OwnCluster => {
                "use another cluster on a third machine, founded with its own --initial-cluster-token, or a bucket"
            }
            Problem::IgnoresConditions(_) => "use a key in another Graven or etcd, or another object store",
        }
    }
}

/// Makes a store's own text safe for logs and terminals.
pub(crate) fn printable(reason: &str) -> String {
    let to_ascii = |c: char| match c {
        // The micro sign, in durations.
        '\u{b5}' => 'u',
        _ if c.is_ascii_graphic() => c,
        _ => ' ',
    };
    reason.chars().take(MAX_REASON_CHARS).map(to_ascii).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_depends_on_the_kind_of_error_and_not_on_its_text() {
        let why = || "http://NoSuchBucket: database space exceeded".to_owned();
        for (problem, advice) in [
            (Problem::HubFull(why()), "hub is full"),
            (Problem::NoBucket(why()), "create the bucket"),
            (Problem::UnreachableWithoutTls(why()), "https://"),
            (Problem::Unreachable(why()), "--witness-cacert"),
        ] {
            assert!(problem.remedy().contains(advice), "{problem:?}");
        }
        assert!(Problem::Retired.remedy().contains("keep it: it may be the only copy of some writes"));
    }

    #[test]
    fn a_duration_keeps_its_unit() {
        assert_eq!(printable("in 632\u{b5}s\x1b"), "in 632us ");
    }
}
