//! Log messages about the sources of settings, with etcd's texts where it has them.

use std::path::PathBuf;

use tracing::{info, warn};

/// A message to log once logging has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigNote {
    /// An obsolete flag that is ignored.
    IgnoredFlag(String),
    /// `ETCD_VERSION`, which sets no flag.
    SpecialVariable {
        /// Its name.
        key: String,
        /// Its value.
        value: String,
    },
    /// `NAME=value` of an unknown `ETCD_` variable.
    UnknownVariable(String),
    /// A variable that set a flag.
    UsedVariable {
        /// Its name.
        name: String,
        /// Its value.
        value: String,
    },
    /// The configuration file in use.
    File(PathBuf),
    /// Flags and variables that are ignored because of that file.
    BesideFile(String),
    /// An unknown key in the file.
    UnknownKey {
        /// The file.
        path: PathBuf,
        /// The key's line.
        line: usize,
        /// The key, prefixed by its sections.
        key: String,
    },
    /// A warning about a flag that is deprecated or has no effect.
    Deprecated(&'static str),
}

impl ConfigNote {
    /// Logs the message.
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
