//! Turns flags into a configuration with bound sockets and a data directory.

use std::ffi::OsStr;
use std::path::Path;

use anyhow::Context as _;
use base::files::{self, TemporaryDir};

use super::EmbeddedError;
use crate::config::{Config, EmbeddedFlags, Flags};
use crate::run::bootstrap::InitialPeers;
use crate::run::sockets::{Audience, Sockets};

/// A member that has its ports, and has not touched its data yet.
pub(super) struct Setup {
    pub(super) flags: Flags,
    pub(super) config: Config,
    pub(super) sockets: Sockets,
    /// The data directory, unless the flags name one.
    pub(super) temporary: Option<TemporaryDir>,
    /// Set if a member of the same program has added this one to its cluster.
    pub(super) admitted: Option<InitialPeers>,
}

/// The default port for peers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerPort {
    /// That of the last start if the member has peers, and otherwise a free one.
    AsBefore,
    Free,
}

impl Setup {
    pub(super) fn new(
        words: impl IntoIterator<Item = impl AsRef<OsStr>>,
        default_name: &str,
        peer_port: PeerPort,
    ) -> Result<Setup, EmbeddedError> {
        let words = words.into_iter().map(|word| utf8(word.as_ref()).map(str::to_owned));
        let mut flags =
            EmbeddedFlags::parse(words.collect::<Result<_, _>>()?).map_err(EmbeddedError::flags)?;
        flags.set_default("name", default_name);
        let temporary =
            (!flags.has("data-dir")).then(private_dir).transpose().map_err(EmbeddedError::start)?;
        if let Some(dir) = &temporary {
            flags.set_default("data-dir", utf8(dir.path().as_os_str())?);
        }
        let mut config = flags.config_before_bind().map_err(EmbeddedError::flags)?;
        if peer_port == PeerPort::AsBefore
            && let Some(url) = known_peer_url(&config.storage.data_dir)
        {
            flags.keep_peer_url(&url);
            config = flags.config_before_bind().map_err(EmbeddedError::flags)?;
        }
        let sockets = Sockets::bind(&config).map_err(EmbeddedError::start)?;
        flags.set_default("advertise-client-urls", &sockets.urls(Audience::Clients).join(","));
        flags.set_default("initial-advertise-peer-urls", &sockets.urls(Audience::Peers).join(","));
        let flags = flags.into_flags();
        let config = Config::from_flags(&flags).map_err(EmbeddedError::flags)?;
        Ok(Setup { flags, config, sockets, temporary, admitted: None })
    }
}

fn utf8(word: &OsStr) -> Result<&str, EmbeddedError> {
    word.to_str().ok_or_else(|| EmbeddedError::Flags(format!("{word:?} is not valid UTF-8")))
}

fn private_dir() -> anyhow::Result<TemporaryDir> {
    TemporaryDir::new_in(&std::env::temp_dir()).context("cannot create a temporary directory")
}

/// The URL at which the peers of a restarted member expect it, if it is one that the default could have given.
fn known_peer_url(data_dir: &Path) -> Option<String> {
    let files = [files::member(data_dir).join("peers"), files::first_peers(data_dir)];
    // The start reports or replaces a corrupt file.
    let known = files.iter().find_map(|file| InitialPeers::read(file).ok()?)?;
    let own = known.members.into_iter().find(|member| member.id == known.identity.member_id)?;
    own.peer_urls.into_iter().find(|url| url.starts_with("http://127.0.0.1:"))
}
