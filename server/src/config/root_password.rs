//! The password with which a member enables authentication. No flag takes the password itself, because other users and
//! `/debug/vars` can read a command line.

use std::fmt;
use std::path::PathBuf;

pub(super) const FILE_FLAG: &str = "root-password-file";
pub(super) const VARIABLE: &str = "ETCD_ROOT_PASSWORD";

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum RootPassword {
    Variable(String),
    File(PathBuf),
}

impl RootPassword {
    pub(crate) fn setting(&self) -> &'static str {
        match self {
            RootPassword::Variable(_) => VARIABLE,
            RootPassword::File(_) => "--root-password-file (ETCD_ROOT_PASSWORD_FILE)",
        }
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.setting())
    }
}
