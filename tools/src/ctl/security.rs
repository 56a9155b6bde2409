//! The TLS flags.

use std::path::PathBuf;
use std::sync::Arc;

use net::tls;
use rustls::ClientConfig;

use super::exit::Exit;
use super::flags::Flags;
use super::tree::Mode;

/// The TLS settings, before any file is read.
#[derive(Clone, Debug)]
pub(crate) struct Security {
    files: tls::Settings,
    /// Use TLS for endpoints without a scheme.
    is_enabled: bool,
    /// The name to verify certificates against, instead of each endpoint's host.
    pub(crate) server_name: Option<String>,
}

impl Security {
    pub(crate) fn from_flags(flags: &Flags, mode: Mode) -> Result<Security, Exit> {
        let file = |name| match flags.text(name) {
            "" if flags.is_changed(name) => {
                Err(Exit::bad_args(format!("empty string is passed to --{name} option")))
            }
            "" => Ok(None),
            path => Ok(Some(PathBuf::from(path))),
        };
        let (cert, key, cacert) = (file("cert")?, file("key")?, file("cacert")?);
        let skip_verify = flags.bool("insecure-skip-tls-verify");
        // DNS records can be forged. Without `--insecure-discovery`, servers need a certificate for the queried domain.
        let domain = flags.text("discovery-srv");
        let server_name =
            (!domain.is_empty() && !flags.bool("insecure-discovery")).then(|| domain.to_owned());
        let is_enabled = !flags.bool("insecure-transport")
            || skip_verify
            || server_name.is_some()
            || [&cert, &key, &cacert].iter().any(|file| file.is_some());
        let files = tls::Settings { cacert, cert, key, skip_verify, trusts_nobody: mode == Mode::Etcd };
        Ok(Security { files, is_enabled, server_name })
    }

    /// Reads the certificate and key files if TLS is enabled.
    pub(crate) fn open(&self) -> Result<Option<Arc<ClientConfig>>, Exit> {
        if !self.is_enabled {
            return Ok(None);
        }
        let by_name = |error: &tls::FileError| format!("{} {}: {error}", error.flag, error.path.display());
        self.files.config().map(|config| Some(Arc::new(config))).map_err(|error| {
            // Go's error names the file if it is unreadable, but not if its contents are invalid.
            match error.why.contains(&*error.path.to_string_lossy()) || self.files.trusts_nobody {
                true => Exit::bad_args(error),
                false => Exit::bad_args(by_name(&error)),
            }
        })
    }
}
