//! Faults of the audit log, which the cluster trial `audit` must find.

/// Each makes the audit log lack a call without saying so, or reveal a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditFault {
    /// A gap counts only the lines of the last failed write.
    ForgetsEarlierDrops,
    /// A renamed file keeps getting the lines.
    KeepsRenamedFile,
    /// The line of a transaction has no revision.
    OmitsRevisionOfTxn,
    /// The line of a login has the password.
    LogsPassword,
}

#[cfg(feature = "planting")]
impl AuditFault {
    pub(crate) fn named(name: &str) -> Option<AuditFault> {
        use AuditFault::*;
        let all = [ForgetsEarlierDrops, KeepsRenamedFile, OmitsRevisionOfTxn, LogsPassword];
        all.into_iter().find(|fault| name == format!("AuditFault::{fault:?}"))
    }
}
