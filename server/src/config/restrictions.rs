//! The settings that restrict access. Each takes effect, or the start fails and names it.
//!
//! Other settings are ignored with a warning if they are misspelled, misplaced or beside a configuration file, as in etcd.
//! This file tells the two kinds apart. `tls.rs` rejects the combinations in which a restriction would have no effect.

use super::command_line::default_of;

/// With the certificates, without which nothing can be restricted.
const FLAGS: [&str; 25] = [
    "cert-file",
    "key-file",
    "auto-tls",
    "client-cert-auth",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-hostname",
    "peer-cert-file",
    "peer-key-file",
    "peer-auto-tls",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-cert-bind-member",
    "cipher-suites",
    "tls-min-version",
    "tls-max-version",
    "cors",
    "host-whitelist",
    GATEWAY,
    "users-file",
    "root-password-file",
    "backup-key-file",
];

/// The only one that restricts when it is false.
const GATEWAY: &str = "enable-grpc-gateway";

/// The names that flags have in a section of the file, in old versions of etcd, or in similar programs.
const OTHER_NAMES: [(&str, &str); 16] = [
    ("allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("ca-file", "trusted-ca-file"),
    ("client-auth", "client-cert-auth"),
    ("client-ca-file", "trusted-ca-file"),
    ("client-cert-file", "cert-file"),
    ("client-key-file", "key-file"),
    ("crl", "client-crl-file"),
    ("crl-file", "client-crl-file"),
    ("host-allowlist", "host-whitelist"),
    ("min-tls-version", "tls-min-version"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("peer-client-auth", "peer-client-cert-auth"),
    ("peer-client-cert-file", "peer-cert-file"),
    ("peer-client-key-file", "peer-key-file"),
    ("root-password", "root-password-file"),
];

/// Parts of the flags' names that mean a restriction in any longer or shorter name.
const STEMS: [&str; 12] = [
    "allowedcn",
    "allowedhost",
    "bindmember",
    "certauth",
    "ciphersuite",
    "clientcrl",
    "crlfile",
    "hostwhitelist",
    "peercrl",
    "tlsmin",
    "trustedca",
    "usersfile",
];

/// A misspelled name has at most one mistake in this many letters.
const LETTERS_PER_MISTAKE: usize = 5;
/// Comparing names takes time in proportion to their lengths.
const MAX_LETTERS: usize = 100;

/// Whether the flag restricts access if it has this value, which may be invalid.
pub(super) fn restricts(flag: &str, value: &str) -> bool {
    FLAGS.contains(&flag)
        && match default_of(flag) {
            "true" => is_off(value),
            "false" => !value.is_empty() && !is_off(value),
            default => !["", "*", default].contains(&value),
        }
}

pub(super) fn is_off(value: &str) -> bool {
    ["false", "f", "0", "no", "off"].iter().any(|off| value.trim().eq_ignore_ascii_case(off))
}

/// The flag that an unknown key or variable was probably meant to set, if that would have restricted access.
pub(super) fn meant_by(name: &str, value: &str) -> Option<&'static str> {
    let name = letters(name);
    let candidates = FLAGS.map(|flag| (flag, flag)).into_iter().chain(OTHER_NAMES);
    let near = candidates.filter_map(|(known, flag)| {
        let known = letters(known);
        let mistakes = strsim::osa_distance(&name, &known);
        let shares_stem = STEMS.iter().any(|stem| name.contains(stem) && known.contains(stem));
        (shares_stem || mistakes <= known.len() / LETTERS_PER_MISTAKE).then_some((mistakes, flag))
    });
    near.min()
        .map(|(_, flag)| flag)
        .filter(|flag| restricts(flag, value) && (*flag == GATEWAY || !is_off(value)))
}

fn letters(name: &str) -> String {
    let letters = name.chars().filter(|letter| letter.is_alphanumeric());
    letters.take(MAX_LETTERS).collect::<String>().to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::super::flag_table;
    use super::*;

    #[test]
    fn the_tables_name_flags() {
        for name in FLAGS {
            assert!(flag_table::FLAGS.iter().any(|flag| flag.name == name), "{name}");
        }
        assert!(OTHER_NAMES.iter().all(|(_, flag)| FLAGS.contains(flag)));
        assert!(STEMS.iter().all(|stem| FLAGS.iter().any(|flag| letters(flag).contains(stem))));
    }

    #[test]
    fn recognizes_misspelled_restrictions_and_nothing_else() {
        for (name, value, meant) in [
            ("clientCertAuth", "true", Some("client-cert-auth")),
            ("client-cret-auht", "yes", Some("client-cert-auth")),
            ("client-transport-security.client-cert-auth", "true", Some("peer-client-cert-auth")),
            ("PEER_TRUSTED_CA", "ca.pem", Some("peer-trusted-ca-file")),
            ("CFG_TRUSTED_CA_FILE", "ca.pem", Some("trusted-ca-file")),
            ("ROOT_PASSWD", "x", Some("root-password-file")),
            ("USER_FILE", "x", Some("users-file")),
            ("enable_grpc_gateway", "false", Some(GATEWAY)),
            ("enable_grpc_gateway", "true", None),
            ("client_cert_auth", "False", None),
            ("trusted_ca_file", "", None),
            ("tls_min_version", "TLS1.2", None),
            ("host_whitelist", "*", None),
        ] {
            assert_eq!(meant_by(name, value), meant, "{name}");
        }
        // Kubernetes' links to services, and the variables of scripts, images and clients.
        let others = "CLIENT_SERVICE_HOST CLIENT_PORT_2379_TCP PEER_PORT HOST CORE CONF_FILE CFG_FILE LOGFILE \
                      BACKUP_FILE NEW_MEMBERS_ENV_FILE EXTRA_AUTH_FLAGS CACERT CA_CERT_FILE CERT KEY USER PASSWORD CREDS";
        for name in others.split(' ') {
            assert_eq!(meant_by(name, "x"), None, "{name}");
        }
    }
}
