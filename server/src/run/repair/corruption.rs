//! Decides which errors mean that stored bytes are wrong or missing. A new state would not fix a failed write, a full
//! disk, a newer format, another member's files or an undecodable entry.

use std::error::Error;
use std::io;

use rustix::io::Errno;
use state::storage::StorageError;

pub(super) fn is_corruption(failure: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(failure), |error| (*error).source()).any(|error| {
        error.downcast_ref().is_some_and(of_storage)
            || error.downcast_ref().is_some_and(of_engine)
            || error.downcast_ref().is_some_and(of_log)
            || error.downcast_ref().is_some_and(of_replication)
    })
}

fn of_storage(error: &StorageError) -> bool {
    match error {
        StorageError::Log(error) => of_replication(error),
        other => matches!(other, StorageError::DataLost { .. }),
    }
}

/// An inconsistency between intact pages may be a bug that every member hits at the same entry, so it triggers no
/// repair.
fn of_engine(error: &engine::Error) -> bool {
    use engine::Error::{Damaged, Foreign, Io};
    match error {
        Io { operation, source, .. } => is_unreadable(operation, source),
        other => matches!(other, Damaged { .. } | Foreign(_)),
    }
}

fn of_log(error: &wal::Error) -> bool {
    use wal::Error::{Damaged, Io, Misplaced, MissingSegment};
    match error {
        Io { operation, source, .. } => is_unreadable(operation, source),
        other => matches!(other, Damaged(_) | MissingSegment { .. } | Misplaced { .. }),
    }
}

fn of_replication(error: &replication::Error) -> bool {
    use replication::Error::{LogBehindCommit, LogBehindState, StateBehindLog, TermMismatch, Wal};
    match error {
        Wal(error) => of_log(error),
        other => matches!(
            other,
            LogBehindCommit { .. } | LogBehindState { .. } | StateBehindLog { .. } | TermMismatch { .. }
        ),
    }
}

/// A bad sector, a file system checksum error, or a truncated file.
fn is_unreadable(operation: &str, error: &io::Error) -> bool {
    let is_bad = matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::NODATA));
    operation == "read" && (is_bad || error.kind() == io::ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_or_missing_bytes_are_corruption() {
        let io = |operation, errno: Errno| engine::Error::Io {
            file: String::new(),
            operation,
            offset: 0,
            source: errno.into(),
        };
        let cases: [(anyhow::Error, bool); 7] = [
            (io("read", Errno::IO).into(), true),
            (replication::Error::StateBehindLog { applied: 0, first: 9 }.into(), true),
            (io("read", Errno::NOMEM).into(), false),
            (engine::Error::Inconsistent { file: String::new(), reason: String::new() }.into(), false),
            (io("write", Errno::IO).into(), false),
            (engine::Error::NewerFormat { found: 9, supported: 1 }.into(), false),
            (replication::Error::Wiped { member: 1 }.into(), false),
        ];
        for (error, expected) in cases {
            let error = error.context("cannot open");
            assert_eq!(is_corruption(error.as_ref()), expected, "{error:#}");
        }
    }
}
