//! Maps the keys of a configuration file to flags. Most keys have the flag's name; the others are in sections.

use crate::config::flag_table::{FLAGS, Flag};
use crate::config::former_flags::FormerFlag;

/// Each section with its (key, flag) pairs.
const SECTIONS: [(&str, &[(&str, &str)]); 7] = [
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("crl-file", "client-crl-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("crl-file", "peer-crl-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
        ],
    ),
    ("socket-options", &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")]),
    ("discovery-config", &[("token", "discovery-token")]),
    (
        "discovery-config.client",
        &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ],
    ),
    ("discovery-config.client.auth", &[("username", "discovery-user"), ("password", "discovery-password")]),
];

/// Flags that a file cannot set.
const ONLY_FLAGS: [&str; 5] =
    ["raft-read-timeout", "raft-write-timeout", "discovery-fallback", "config-file", "version"];

/// Settings that are lists in a file and comma-separated in a flag.
const LISTS: [&str; 8] = [
    "audit-log-prefixes",
    "uncompressed-prefixes",
    "log-outputs",
    "cipher-suites",
    "discovery-endpoints",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

#[derive(Clone, Copy, Debug)]
pub(super) enum Key {
    Section(&'static str),
    Flag {
        flag: &'static Flag,
        is_list: bool,
    },
    /// A key of an earlier version of etcd.
    Former(&'static FormerFlag),
    Unknown,
}

/// Looks up a key without a section. `client-` or `peer-` selects a TLS section, and the former may be left out.
pub(in crate::config) fn flag_of_flat_key(key: &str) -> Option<Flag> {
    let (client, peer) = ("client-transport-security", "peer-transport-security");
    let places = [(client, "client-"), (peer, "peer-"), (client, ""), ("", "")];
    places.into_iter().find_map(|(section, prefix)| match look_up(section, key.strip_prefix(prefix)?) {
        Key::Flag { flag, .. } => Some(*flag),
        Key::Former(former) => Some(former.as_flag()),
        _ => None,
    })
}

/// Looks up `name` in a section, which is empty at the top level. Case is ignored, as in etcd.
pub(super) fn look_up(section: &str, name: &str) -> Key {
    let path = match section {
        "" => name.to_owned(),
        _ => format!("{section}.{name}"),
    };
    if let Some((section, _)) = SECTIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(&path)) {
        return Key::Section(section);
    }
    if let Some(former) = FormerFlag::named(&path.to_ascii_lowercase()) {
        return Key::Former(former);
    }
    let flag = match SECTIONS.iter().find(|(known, _)| *known == section) {
        Some((_, keys)) => {
            let key = keys.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
            key.and_then(|(_, flag)| Flag::named(flag))
        }
        None => FLAGS.iter().find(|flag| flag.name.eq_ignore_ascii_case(name) && is_top_level(flag.name)),
    };
    flag.map_or(Key::Unknown, |flag| Key::Flag { flag, is_list: LISTS.contains(&flag.name) })
}

/// The keys of a section for TLS. `None` for any other.
pub(super) fn of_tls_section(section: &str) -> Option<Vec<&'static str>> {
    let (_, keys) =
        SECTIONS.iter().find(|(known, _)| *known == section && known.ends_with("-transport-security"))?;
    Some(keys.iter().map(|(key, _)| *key).collect())
}

fn is_top_level(flag: &str) -> bool {
    !ONLY_FLAGS.contains(&flag) && in_section(flag).is_none()
}

fn in_section(flag: &str) -> Option<String> {
    let mut keys = SECTIONS.iter().flat_map(|(section, keys)| keys.iter().map(move |key| (section, key)));
    keys.find(|(_, (_, known))| *known == flag).map(|(section, (key, _))| format!("{section}.{key}"))
}

/// The key that sets a flag in a file.
pub(in crate::config) fn key_of(flag: &str) -> String {
    in_section(flag).unwrap_or_else(|| flag.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flag(section: &str, name: &str) -> Option<&'static str> {
        match look_up(section, name) {
            Key::Flag { flag, .. } => Some(flag.name),
            _ => None,
        }
    }

    #[test]
    fn every_name_in_the_tables_is_a_flag() {
        let in_sections = SECTIONS.iter().flat_map(|(_, keys)| keys.iter().map(|(_, flag)| flag));
        for name in in_sections.chain(&ONLY_FLAGS).chain(&LISTS) {
            assert!(FLAGS.iter().any(|flag| flag.name == *name), "{name}");
        }
    }

    #[test]
    fn keys_are_flag_names_or_section_entries() {
        assert_eq!(flag("", "data-dir"), Some("data-dir"));
        assert_eq!(flag("", "Data-Dir"), Some("data-dir"));
        assert_eq!(flag("", "cert-file"), None);
        assert_eq!(flag("", "config-file"), None);
        assert_eq!(flag("peer-transport-security", "cert-file"), Some("peer-cert-file"));
        assert_eq!(flag("peer-transport-security", "data-dir"), None);
        assert!(matches!(look_up("discovery-config", "client"), Key::Section("discovery-config.client")));
        assert_eq!(key_of("peer-auto-tls"), "peer-transport-security.auto-tls");
        assert_eq!(key_of("name"), "name");
    }
}
