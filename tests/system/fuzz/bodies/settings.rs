//! The server's settings from a file, the environment and the command line. Parsing them opens and resolves nothing.

use std::fs;
use std::sync::LazyLock;

use server::flag_table::FLAGS;
use server::{Config, FlagError, Flags, Logging, Parsed};

/// All that the server does with its settings before it starts.
fn validate(parsed: Result<Parsed, FlagError>) {
    match parsed {
        Ok(Parsed::Run(flags)) => {
            let _ = Logging::from_flags(&flags).map_err(|error| error.to_string());
            let _ = Config::from_flags(&flags).map_err(|error| error.to_string());
        }
        Ok(Parsed::Help) => {}
        Err(error) => drop(error.to_string()),
    }
}

pub(super) fn files() -> Vec<Vec<u8>> {
    [
        "name: m1\r\ndata-dir: 'x y'\nsnapshot-count: 1e4\nlog-outputs: [stderr, /tmp/x]\npre-vote: yes\n",
        "client-transport-security:\n  cert-file: c\n  key-file: k\n  client-cert-auth: true\n\
         listen-client-urls: https://127.0.0.1:0,unix://a:1\nsocket-options: {reuse-port: on}\n---\nname: two\n",
        "{\"name\": \"\\u00fc\", \"quota-backend-bytes\": 0x10_00, \"feature-gates\": \"AllAlpha=true\"}",
        "a: &a [1, .5, -.inf, ~, 0o7, 08, 1_0]\nb: *a\nc: |\n  text\n  more\nd: >-\n  folded\n? e\n: f\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

pub(super) fn file(bytes: &[u8]) {
    static DIR: LazyLock<tempfile::TempDir> = LazyLock::new(harness::test_support::memory_dir);
    let path = DIR.path().join(format!("{:?}", std::thread::current().id()));
    fs::write(&path, bytes).expect("a file");
    validate(Flags::parse(["--config-file".to_owned(), path.display().to_string()], []));
}

/// The index of a flag in the table, which is the first byte of an input line.
fn flag(name: &str) -> u8 {
    let at = FLAGS.iter().position(|flag| flag.name == name).expect("a flag");
    u8::try_from(at).expect("few flags")
}

pub(super) fn lines() -> Vec<Vec<u8>> {
    [
        ("listen-client-urls", "https://127.0.0.1:0,http://[::1]:7,unix:///a/b"),
        ("initial-cluster", "default=http://localhost:2380,b=https://10.0.0.1:1"),
        ("initial-advertise-peer-urls", "http://u:p@h:1"),
        ("feature-gates", "AllAlpha=true,LeaseCheckpoint=F"),
        ("auto-compaction-retention", "1h30m"),
        ("warning-apply-duration", "-1.5us"),
        ("quota-backend-bytes", "-0x8000_0000"),
        ("cipher-suites", "TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_RC4_128_SHA"),
        ("log-outputs", "stderr,file:///x,a"),
    ]
    .map(|(name, value)| [&[flag(name)], value.as_bytes()].concat())
    .into()
}

/// Each line is a flag and its value. They are parsed as arguments and as environment variables.
pub(super) fn values(bytes: &[u8]) {
    let lines = bytes.split(|byte| *byte == b'\n').filter_map(|line| {
        let (flag, value) = line.split_first()?;
        let name = FLAGS[usize::from(*flag) % FLAGS.len()].name;
        // Configuration files have their own target.
        (name != "config-file").then(|| (name, String::from_utf8_lossy(value).into_owned()))
    });
    let lines: Vec<_> = lines.collect();
    validate(Flags::parse(lines.iter().map(|(name, value)| format!("--{name}={value}")), []));
    let variable = |name: &str| format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"));
    validate(Flags::parse([], lines.into_iter().map(|(name, value)| (variable(name), value))));
}

pub(super) fn rotations() -> Vec<Vec<u8>> {
    [
        r#"{"maxsize":2,"maxage":-3,"maxbackups":18446744073709551615,"localtime":true,"compress":true}"#,
        r#"{"maxsize":1e3,"maxage":null,"compress":"x","other":[{}]}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}

pub(super) fn rotation(bytes: &[u8]) {
    let json = String::from_utf8_lossy(bytes);
    let words = ["--enable-log-rotation", "--log-outputs=/x", &format!("--log-rotation-config-json={json}")];
    validate(Flags::parse(words.map(str::to_owned), []));
}
