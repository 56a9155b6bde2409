//! What the log is told about where settings came from, in etcd's words where it has some.

use std::path::PathBuf;

use tracing::{info, warn};

/// Something to log once there is a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigNote {
    /// A flag that did something once.
    IgnoredFlag(String),
    /// `ETCD_VERSION` is taken for no flag.
    SpecialVariable {
        /// Its name.
        key: String,
        /// Its value.
        value: String,
    },
    /// `NAME=value` of a variable that looks like etcd's.
    UnknownVariable(String),
    /// One that has set a flag.
    UsedVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// The file that all settings are from.
    File(PathBuf),
    /// Flags and variables that count for nothing beside that file.
    BesideFile(String),
    /// A key of the file that means nothing.
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// Where it stands.
        line: usize,
        /// Its name, after those of its sections.
        key: String,
    },
    /// A flag that etcd will remove, and what it says about that.
    Deprecated(&'static str),
}

impl ConfigNote {
    /// Writes it to the log.
    pub fn log(&self) {
        match self {
            ConfigNote::IgnoredFlag(flag_name) => warn!(flag_name, "flag is no longer supported - ignoring"),
            ConfigNote::SpecialVariable { key, value } => {
                warn!(key, value, "cannot set special environment variable");
            }
            ConfigNote::UnknownVariable(environment_variable) => {
                warn!(environment_variable, "unrecognized environment variable");
            }
            ConfigNote::UsedVariable { name, value } => {
                info!(
                    variable_name = name,
                    variable_value = value,
                    "recognized and used environment variable"
                );
            }
            ConfigNote::File(path) => info!(
                path = %path.display(),
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided"
            ),
            ConfigNote::BesideFile(names) => {
                warn!(ignored = names, "settings beside the configuration file are ignored")
            }
            ConfigNote::UnknownKey { path, line, key } => {
                warn!(path = %path.display(), line, key, "unrecognized key in the configuration file");
            }
            ConfigNote::Deprecated(text) => warn!("{text}"),
        }
    }
}
