//! The flags of a member that runs inside another program, and its defaults.

use super::command_line::{Flags, Parsed};
use super::{Config, ConfigError, reject};
use crate::limits::min_segment_bytes;

const ANY_PORT: &str = "http://127.0.0.1:0";

/// A start writes the first segment with zeros, so a small one makes it fast.
const SEGMENT_BYTES: u64 = 4 << 20;

/// The program decides where log lines go.
const LOG_FLAGS: [&str; 5] =
    ["log-outputs", "log-level", "log-format", "enable-log-rotation", "log-rotation-config-json"];

/// Flags that do not come from the environment, with defaults for a fast start on free ports.
pub(crate) struct EmbeddedFlags(Flags);

impl EmbeddedFlags {
    pub(crate) fn parse(words: Vec<String>) -> Result<EmbeddedFlags, ConfigError> {
        let flags = match Flags::parse(words, []).map_err(|error| ConfigError::new(error.to_string()))? {
            Parsed::Run(flags) if !flags.asks_for_version() => flags,
            _ => return reject("--help and --version do not start a member"),
        };
        if let Some(name) = LOG_FLAGS.into_iter().find(|name| flags.is_given(name)) {
            return reject(format!(
                "--{name} cannot be used inside a program: the member logs to the program's tracing subscriber"
            ));
        }
        let max_request_bytes = flags.uint("max-request-bytes").min(crate::limits::MAX_REQUEST_BYTES as u64);
        let segment_bytes = SEGMENT_BYTES.max(min_segment_bytes(max_request_bytes as usize));
        let mut flags = EmbeddedFlags(flags);
        flags.set_default("listen-client-urls", ANY_PORT);
        flags.set_default("wal-segment-bytes", &segment_bytes.to_string());
        // `auto` measures the disk for a quarter of a second. It also uses io_uring, whose failure aborts the process.
        flags.set_default("wal-sync-method", "direct-dsync");
        Ok(flags)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.is_given(name) && !self.0.text(name).is_empty()
    }

    /// Sets a flag that was not given.
    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if !self.has(name) {
            self.0.set_named(name, value);
        }
    }

    /// Listens at the URL of an earlier start, unless the flags have peer URLs of their own.
    pub(crate) fn keep_peer_url(&mut self, url: &str) {
        if !self.has("initial-advertise-peer-urls") {
            self.set_default("listen-peer-urls", url);
        }
    }

    /// The configuration for binding the sockets, from which the advertised URLs then follow.
    pub(crate) fn config_before_bind(&self) -> Result<Config, ConfigError> {
        let mut flags = EmbeddedFlags(self.0.clone());
        flags.set_default("advertise-client-urls", ANY_PORT);
        flags.set_default("listen-peer-urls", ANY_PORT);
        Config::from_flags(&flags.0)
    }

    pub(crate) fn into_flags(mut self) -> Flags {
        self.set_default("listen-peer-urls", ANY_PORT);
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_listeners_drop_no_restriction() {
        for flag in ["--client-cert-auth", "--peer-client-cert-auth"] {
            let error =
                EmbeddedFlags::parse(vec![flag.to_owned()]).unwrap().config_before_bind().unwrap_err();
            assert!(error.to_string().starts_with(flag), "{error}");
        }
    }
}
