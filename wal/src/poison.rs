//! The I/O error that poisoned a log.

use std::path::PathBuf;

use crate::error::Error;

/// A copy of the error, which every later call returns.
pub(crate) struct Poison {
    operation: &'static str,
    path: PathBuf,
    offset: u64,
    errno: Option<i32>,
    message: String,
}

impl Poison {
    pub(crate) fn of(error: &Error) -> Poison {
        let Error::Io { operation, path, offset, source } = error else {
            unreachable!("writing fails with an I/O error")
        };
        Poison {
            operation,
            path: path.clone(),
            offset: *offset,
            errno: source.raw_os_error(),
            message: source.to_string(),
        }
    }

    pub(crate) fn repeat(&self) -> Error {
        Error::Poisoned {
            operation: self.operation,
            path: self.path.clone(),
            offset: self.offset,
            errno: self.errno,
            message: self.message.clone(),
        }
    }
}
