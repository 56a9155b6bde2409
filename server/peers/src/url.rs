//! Peer URLs, as far as dialing needs them.

use std::fmt;

use crate::error::Error;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Url {
    pub(crate) secure: bool,
    pub(crate) unix: bool,
    /// `host:port`, or a socket path. Never contains a password.
    pub(crate) address: String,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url, Error> {
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let (secure, unix) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, false),
            "https" => (true, false),
            "unix" => (false, true),
            "unixs" => (true, true),
            _ => return Err(Error::Invalid("URL scheme must be http, https, unix, or unixs".to_owned())),
        };
        let mut address = rest.strip_prefix("//").unwrap_or(rest);
        if !unix {
            address = address.rsplit('@').next().unwrap_or_default().trim_end_matches('/');
            if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
                return Err(Error::Invalid(format!(
                    "URL address does not have the form \"host:port\": {address}"
                )));
            }
        }
        Ok(Url { secure, unix, address: address.to_owned() })
    }

    pub(crate) fn authority(&self) -> &str {
        if self.address.contains('/') { "localhost" } else { &self.address }
    }

    /// The name that the peer's certificate must be valid for.
    pub(crate) fn host(&self) -> &str {
        let authority = self.authority();
        authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, secure) = (if self.unix { "unix" } else { "http" }, if self.secure { "s" } else { "" });
        write!(f, "{scheme}{secure}://{}", self.address)
    }
}
