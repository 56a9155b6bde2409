//! `--config-file`: reads all settings from one YAML (or JSON) file.
//!
//! As in etcd, other flags and environment variables are ignored, unknown keys are skipped, and only the first document
//! counts. But no key that restricts access is skipped. An empty value means the default. Errors name the file, line and
//! key. The file becomes [`Flags`], so it is validated like a command line.
//!
//! ```text
//!  bytes ──> text ──> yaml (with scalar) ──> keys (finds the flag) ──> flag_text (checks the type) ──> Flags
//! ```

mod flag_text;
mod keys;
mod yaml;

use std::collections::HashSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use server_base::encoding;

use self::keys::Key;
use self::yaml::{Entry, Value};
use super::ConfigNote;
use super::command_line::{FlagError, Flags, Source, checked};
use super::restrictions::{self, restricts};
use crate::os_error::reason;
use flag_text::{flag_text, is_null, untyped};
pub(super) use keys::{flag_of_flat_key, key_of};

/// Real files are a few kilobytes.
const MAX_BYTES: u64 = 1 << 20;

/// An empty value is not the default of these. As in etcd it turns logins off, and gives a cluster another ID. A backup
/// rejects it, instead of storing plain text.
const KEEP_EMPTY: [&str; 3] = ["auth-token", "initial-cluster-token", "backup-key-file"];

pub(super) fn read(path: &Path) -> Result<Flags, FlagError> {
    let text = text(path)?;
    let at = |line: usize, reason: &str| FlagError::Refused(format!("{}:{line}: {reason}", path.display()));
    let yaml::Parsed { root, written } = yaml::parse(&text).map_err(|wrong| at(wrong.line, &wrong.reason))?;
    let mut reader = Reader { path, flags: Flags::default(), used: HashSet::new() };
    reader.flags.file = Some(path.to_owned());
    reader.flags.notes.push(ConfigNote::File(path.to_owned()));
    match root.as_ref().map(|root| &root.value) {
        None | Some(Value::Scalar(yaml::Scalar::Null)) => {}
        Some(Value::Map(entries)) => reader.section("", entries)?,
        Some(_) => return Err(at(1, "settings are lines of the form \"key: value\"; there are none")),
    }
    for entry in written.iter().filter(|entry| !reader.used.contains(&entry.offset)) {
        let (name, value) = name_and_value(entry);
        let Some(flag) = restrictions::meant_by(name, &value) else { continue };
        let advice = match key_of(flag).split_once('.') {
            Some((_, key)) => {
                format!("{key}, indented below client-transport-security or peer-transport-security")
            }
            None => format!("{flag}, without indentation"),
        };
        let problem = "has no effect here, but looks like a setting that restricts access";
        return Err(at(
            entry.line,
            &format!("{name}: {problem}: write {advice} and before any \"---\", or remove it"),
        ));
    }
    Ok(reader.flags)
}

/// The name and the text of an entry that is no setting. In `{a:b}` both are a part of the key.
fn name_and_value(entry: &Entry) -> (&str, String) {
    match entry.key.split_once([':', '=']) {
        Some((name, value)) => (name, value.to_owned()),
        None => (&entry.key, untyped(&entry.node.value).unwrap_or_default()),
    }
}

pub(super) fn text(path: &Path) -> Result<String, FlagError> {
    let failed = |what: &str, error: &std::io::Error| {
        FlagError::Refused(format!("{what} {}: {}", path.display(), reason(error)))
    };
    let file = File::open(path).map_err(|error| failed("open", &error))?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|error| failed("read", &error))?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(FlagError::Refused(format!(
            "{} is larger than {MAX_BYTES} bytes: it is not a configuration file",
            path.display()
        )));
    }
    encoding::decode(&bytes)
        .map_err(|why| FlagError::Refused(format!("{}:{}: {}", path.display(), why.line, why.cause)))
}

struct Reader<'p> {
    path: &'p Path,
    flags: Flags,
    /// The offsets of the entries that have set a flag.
    used: HashSet<usize>,
}

impl Reader<'_> {
    fn section(&mut self, section: &str, entries: &[Entry]) -> Result<(), FlagError> {
        for entry @ Entry { line, offset, key, node } in entries {
            let full = if section.is_empty() { key.clone() } else { format!("{section}.{key}") };
            let reject = |reason: String| {
                let place = format!("{}:{line}", self.path.display());
                Err(FlagError::Refused(format!("{place}: {full}: {reason}")))
            };
            match (keys::look_up(section, key), &node.value) {
                (Key::Section(name), Value::Map(entries)) => self.section(name, entries)?,
                // etcd rejects an empty peer section, but no other empty section.
                (Key::Section("peer-transport-security"), value) if is_null(value) => {
                    return reject("invalid peer-transport-security: there is nothing in it".to_owned());
                }
                (Key::Unknown, _) => {
                    let (_, text) = name_and_value(entry);
                    let is_set = !text.is_empty() && !restrictions::is_off(&text);
                    let is_section = matches!(&node.value, Value::Map(entries) if !entries.is_empty());
                    if let Some(keys) = keys::of_tls_section(section).filter(|_| is_set || is_section) {
                        return reject(format!(
                            "there is no such key: use one of {}, or remove it",
                            keys.join(", ")
                        ));
                    }
                    if !is_null(&node.value) {
                        let path = self.path.to_owned();
                        self.flags.notes.push(ConfigNote::UnknownKey { path, line: *line, key: full });
                    }
                }
                (Key::Flag { flag, .. }, Value::Scalar(yaml::Scalar::Text(text)))
                    if text.is_empty() && KEEP_EMPTY.contains(&flag.name) =>
                {
                    self.flags.set(flag, String::new(), Source::File(*line));
                }
                (_, value) if untyped(value).is_some_and(|text| text.is_empty()) => {}
                (Key::Section(_), _) => return reject("must be a section with keys of its own".to_owned()),
                (Key::Former(former), value) => {
                    let text = flag_text(former.as_flag().kind, false, value);
                    self.flags.add_former(former, text, Source::File(*line));
                }
                (Key::Flag { flag, is_list }, value) => {
                    self.used.insert(*offset);
                    let (text, earlier) = (flag_text(flag.kind, is_list, value), self.flags.text(flag.name));
                    match text.and_then(|text| checked(flag, &text)) {
                        Ok(text) if text != earlier && restricts(flag.name, earlier) => {
                            return reject(
                                "is set twice, to different values: remove one of them".to_owned(),
                            );
                        }
                        Ok(text) => self.flags.set(flag, text, Source::File(*line)),
                        Err(reason) => return reject(reason),
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::flag_table::FLAGS;
    use super::*;

    fn parse(bytes: impl AsRef<[u8]>) -> Result<Flags, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yml");
        std::fs::write(&path, bytes).unwrap();
        let dir = format!("{}/", dir.path().display());
        read(&path).map_err(|error| error.to_string().replace(&dir, ""))
    }

    const TEXT: &str = "name: m\u{fc}ller # a name\r\nsnapshot-count:\t7\r\n";

    #[test]
    fn reads_common_encodings_and_line_endings() {
        let utf16 = |bytes: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{TEXT}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        for bytes in [
            TEXT.into(),
            format!("\u{feff}{TEXT}").into_bytes(),
            TEXT.replace('\r', "").into(),
            TEXT.replace('\n', "").into(),
            format!("---\n\n{TEXT}\n\n").into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            "{\"name\": \"m\u{fc}ller\", \"snapshot-count\": 7}".into(),
        ] {
            let flags = parse(&bytes).unwrap_or_else(|error| panic!("{bytes:?}: {error}"));
            assert_eq!((flags.text("name"), flags.uint("snapshot-count")), ("m\u{fc}ller", 7), "{bytes:?}");
        }
    }

    #[test]
    fn settings_have_types() {
        let flags = parse(
            "log-outputs: [stderr, /tmp/x]\ngrpc-keepalive-interval: 10000000000\npre-vote: yes\nmax-txn-ops: 1e3\n\
             socket-options:\n  reuse-port: true\ndata-dir:\n",
        )
        .unwrap();
        assert_eq!(flags.text("log-outputs"), "stderr,/tmp/x");
        assert_eq!(flags.duration("grpc-keepalive-interval").as_secs(), 10);
        assert!(flags.bool("pre-vote") && flags.bool("socket-reuse-port"));
        assert_eq!((flags.uint("max-txn-ops"), flags.is_given("data-dir")), (1000, false));
    }

    #[test]
    fn errors_name_line_and_key() {
        for (text, expected) in [
            ("name: 7", "c.yml:1: name: must be text: put \"7\" in quotes"),
            ("\nsnapshot-count: many", "c.yml:2: snapshot-count: must be a whole number"),
            ("snapshot-count: \"7\"", "c.yml:1: snapshot-count: must be a whole number, without quotes"),
            ("snapshot-count: -7", "c.yml:1: snapshot-count: must not be negative"),
            (
                "max-concurrent-streams: 4294967296",
                "c.yml:1: max-concurrent-streams: strconv.ParseUint: parsing \"4294967296\": value out of range",
            ),
            ("pre-vote: 1", "c.yml:1: pre-vote: must be true or false"),
            (
                "grpc-keepalive-interval: 10s",
                "c.yml:1: grpc-keepalive-interval: must be a whole number of nanoseconds: 10s is 10000000000",
            ),
            ("log-outputs: stderr", "c.yml:1: log-outputs: must be a list, as in [stderr]"),
            ("log-outputs: [7]", "c.yml:1: log-outputs: must be text: put \"7\" in quotes"),
            ("feature-gates: X=true", "c.yml:1: feature-gates: unrecognized feature gate: X"),
            ("socket-options:\n  reuse-port: 7", "c.yml:2: socket-options.reuse-port: must be true or false"),
            ("socket-options: 7", "c.yml:1: socket-options: must be a section with keys of its own"),
            (
                "client-transport-security:\n  allowed-cn: [a]",
                "c.yml:2: client-transport-security.allowed-cn: there is no such key: use one of cert-file, key-file, \
                 client-cert-file, client-key-file, client-cert-auth, trusted-ca-file, crl-file, auto-tls, \
                 allowed-hostname, or remove it",
            ),
            ("- a", "c.yml:1: settings are lines of the form \"key: value\"; there are none"),
        ] {
            assert_eq!(parse(text).unwrap_err(), expected, "{text}");
        }
        assert_eq!(parse(b"a: b\nc: \xe4\n").unwrap_err(), "c.yml:2: the text is not UTF-8: save it as such");
        assert!(parse(" ".repeat(1 + MAX_BYTES as usize)).unwrap_err().contains("is larger than"));
    }

    #[test]
    fn unknown_keys_are_noted() {
        let flags = parse("color: 'off'\nname: a\nreuse-port: x\n").unwrap();
        let unknown = flags.notes.iter().filter_map(|note| match note {
            ConfigNote::UnknownKey { line, key, .. } => Some((*line, key.as_str())),
            _ => None,
        });
        assert_eq!(unknown.collect::<Vec<_>>(), [(1, "color"), (3, "reuse-port")]);
    }

    #[test]
    fn an_empty_value_means_the_default() {
        for flag in FLAGS.iter().filter(|flag| !KEEP_EMPTY.contains(&flag.name)) {
            for empty in ["", "''", "[]", "['']", "~"] {
                let nest = |inner: String, key: &str| format!("{{{key}: {inner}}}");
                let text = key_of(flag.name).rsplit('.').fold(empty.to_owned(), nest);
                assert!(!parse(&text).unwrap().is_given(flag.name), "{text}");
            }
        }
        assert_eq!(parse("initial-cluster-token: ''").unwrap().text("initial-cluster-token"), "");
    }

    #[test]
    fn a_restriction_is_never_skipped() {
        for (text, place) in [
            ("name: a\ncert-file: c", "2: cert-file"),
            ("ca-file: ca", "1: ca-file"),
            ("client-crl-file: list", "1: client-crl-file"),
            ("root-password: planted", "1: root-password"),
            ("client_transport_security:\n  client-cert-auth: true", "2: client-cert-auth"),
            ("etcd:\n- peer-transport-security:\n    allowed-cn: [a]", "3: allowed-cn"),
            ("socket-options:\n  users-file: u", "2: users-file"),
            ("name: a\n---\nhost-whitelist: h", "3: host-whitelist"),
            ("x: &x {trusted-ca-file: ca}", "1: trusted-ca-file"),
            ("{client-cert-auth:true}", "1: client-cert-auth"),
            ("peer-transport-security:\n  verify: true", "2: peer-transport-security.verify"),
            (
                "client-transport-security:\n  client-cert-auth: true\n  client-cert-auth: false",
                "3: client-transport-security.client-cert-auth",
            ),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(&format!("c.yml:{place}: ")) && !error.contains("planted"), "{error}");
        }
        let flags = parse(
            "client-cert-auth: false\ntrusted_ca_file: ''\nx: &x {client-cert-auth: true, trusted-ca-file: a}\n\
             client-transport-security: {<<: *x, allowed-cn: [], ca-file: , skip-client-san-verification: false}\n\
             peer-transport-security: {<<: *x, trusted-ca-file: b, crl-file: list}\n",
        )
        .unwrap();
        let names = ["client-cert-auth", "trusted-ca-file", "peer-trusted-ca-file", "peer-crl-file"];
        assert_eq!(names.map(|name| flags.text(name)), ["true", "a", "b", "list"]);
    }
}
