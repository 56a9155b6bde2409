//! Parses the command line, and combines it with the environment or a configuration file. The flags themselves are
//! listed in `flag_table.rs`, and those of earlier versions of etcd in `former_flags.rs`.
//!
//! Go's flag syntax is accepted (`-name v`, `--name v`, `--name=v`, `--bool`, `--bool=false`). A flag that is not given
//! is looked up in the environment. A configuration file replaces both.
//!
//! Each flag declares its effect: [`Effect::Used`] works, and [`Effect::Inert`] is accepted because it tunes a part of
//! etcd that Graven does not have. No feature is accepted and then silently ignored.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use base::threads::CoreCount;

use super::flag_table::{Effect, FLAGS, Flag, IGNORED, Kind};
use super::former_flags::{FormerFlag, FormerSetting};
use super::{ConfigNote, RootPassword, file, gates, urls, values};

/// Why the command line is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// Bad syntax or an unknown flag: exit 2 after a usage line.
    #[error("{0}")]
    Usage(String),
    /// An argument that belongs to no flag: exit 1.
    #[error("{0:?} is not a valid flag")]
    Positional(String),
    /// An invalid variable or configuration file: exit 1.
    #[error("{0}")]
    Refused(String),
    /// Flag and environment variable both given: exit 1.
    #[error("{SHADOWED}: {env}")]
    Shadowed {
        /// The environment variable.
        env: String,
    },
}

/// etcd's message for [`FlagError::Shadowed`].
pub const SHADOWED: &str = "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))";

/// The result of parsing the command line.
#[derive(Debug)]
pub enum Parsed {
    /// `-h`, `--help`.
    Help,
    /// The values to start with.
    Run(Flags),
}

/// The value and source of each flag.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    values: BTreeMap<&'static str, String>,
    given: BTreeMap<&'static str, Source>,
    /// Settings under former names, until they are resolved.
    pub(super) former: Vec<FormerSetting>,
    /// The configuration file, if the values come from one.
    pub(crate) file: Option<PathBuf>,
    /// `GOMAXPROCS`, if it is valid. It also holds beside a configuration file.
    pub(super) go_max_procs: Option<CoreCount>,
    pub(crate) root_password: Option<RootPassword>,
    /// Warnings to log once logging has started.
    pub(crate) warnings: Vec<String>,
    /// Other messages to log then.
    pub(super) notes: Vec<ConfigNote>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Line,
    Env,
    /// The line of the configuration file.
    File(usize),
}

impl Source {
    fn name_of(self, flag: &str) -> String {
        match self {
            Source::Line => format!("--{flag}"),
            Source::Env => env_name(flag),
            Source::File(_) => file::key_of(flag),
        }
    }
}

impl Flags {
    /// Parses the arguments after the program name. Then reads the configuration file if one is named, and otherwise
    /// the environment.
    pub fn parse(
        words: impl IntoIterator<Item = String>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Parsed, FlagError> {
        let mut flags = Self::default();
        if flags.read_args(words)? == Line::Help {
            return Ok(Parsed::Help);
        }
        if flags.asks_for_version() {
            return Ok(Parsed::Run(flags));
        }
        let environment: Vec<_> = environment.into_iter().collect();
        match super::environment::find(&environment, "GRAVEN_IMAGE") {
            Some("bitnami") => flags.read_as_bitnami(&environment)?,
            _ => {
                flags.read_settings(&environment)?;
                flags.check_outside_of_bitnami(&environment)?;
            }
        }
        flags.read_go_max_procs(&environment);
        flags.resolve_former();
        flags.note_deprecated();
        flags.note_no_fsync();
        Ok(Parsed::Run(flags))
    }

    /// Like [`Flags::parse`], with the variables of this process.
    pub fn parse_with_environment(words: impl IntoIterator<Item = OsString>) -> Result<Parsed, FlagError> {
        let text = |word: OsString| word.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Flags::parse(words.into_iter().map(text), environment)
    }

    fn read_args(&mut self, words: impl IntoIterator<Item = String>) -> Result<Line, FlagError> {
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let Some(stripped) = word.strip_prefix("--").or_else(|| word.strip_prefix('-')) else {
                return Err(FlagError::Positional(word));
            };
            if stripped.is_empty() {
                // Go ends the flags at "--"; whatever follows is positional.
                return match words.next() {
                    Some(next) if word == "--" => Err(FlagError::Positional(next)),
                    None if word == "--" => Ok(Line::Run),
                    _ => Err(FlagError::Positional(word)),
                };
            }
            if stripped.starts_with('-') || stripped.starts_with('=') {
                return Err(FlagError::Usage(format!("bad flag syntax: {word}")));
            }
            let (name, inline) = match stripped.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (stripped, None),
            };
            if name == "h" || name == "help" {
                return Ok(Line::Help);
            }
            if IGNORED.contains(&name) {
                self.notes.push(ConfigNote::IgnoredFlag(name.to_owned()));
                continue;
            }
            let former = FormerFlag::named(name);
            let Some(flag) = &Flag::named(name).copied().or(former.map(FormerFlag::as_flag)) else {
                return Err(FlagError::Usage(format!("flag provided but not defined: -{name}")));
            };
            let value = match (inline, flag.kind) {
                (Some(value), _) => value,
                (None, Kind::Bool) => "true".to_owned(),
                (None, _) => words
                    .next()
                    .ok_or_else(|| FlagError::Usage(format!("flag needs an argument: -{name}")))?,
            };
            let checked = checked(flag, &value).map_err(|reason| match flag.kind {
                Kind::Bool => {
                    FlagError::Usage(format!("invalid boolean value {value:?} for -{name}: {reason}"))
                }
                _ => {
                    let value = redacted(flag, &value);
                    FlagError::Usage(format!("invalid value {value:?} for flag -{name}: {reason}"))
                }
            })?;
            if name.ends_with("-crl-file") && self.nonempty_text(name).is_some_and(|first| first != checked) {
                return Err(FlagError::Refused(format!(
                    "--{name} is given twice, and only the last list would count: join the lists in one file"
                )));
            }
            match former {
                Some(former) => {
                    former.check_available(&checked)?;
                    self.add_former(former, Ok(checked), Source::Line);
                }
                None => self.set(flag, checked, Source::Line),
            }
        }
        Ok(Line::Run)
    }

    pub(super) fn set_named(&mut self, name: &str, value: &str) {
        let flag = Flag::named(name).expect("the flag is in the table");
        self.set(flag, value.to_owned(), Source::Line);
    }

    pub(super) fn set(&mut self, flag: &Flag, value: String, source: Source) {
        if is_quoted(&value) {
            let place = source.name_of(flag.name);
            let value = redacted(flag, &value);
            self.warnings.push(format!("the value of {place} has quotes as a part of it: {value}"));
        }
        self.given.insert(flag.name, source);
        let before = self.values.remove(flag.name);
        // A prefix that a later flag replaced would have its secrets compressed.
        let accumulates = flag.kind == Kind::Gates || flag.name.ends_with("-prefixes");
        let value = match before {
            Some(before) if accumulates => format!("{before},{value}"),
            _ => value,
        };
        self.values.insert(flag.name, value);
    }

    /// Adds etcd's warnings about deprecated flags.
    fn note_deprecated(&mut self) {
        let given = DEPRECATED.iter().filter(|(name, _)| self.given.contains_key(name));
        self.notes.extend(given.map(|(_, text)| ConfigNote::Deprecated(text)));
    }

    /// Tools for tests, such as controller-runtime's envtest, pass this flag whenever `--help` lists it.
    fn note_no_fsync(&mut self) {
        if self.bool("unsafe-no-fsync") {
            let text = "--unsafe-no-fsync has no effect: every write is synced before it is acknowledged";
            self.notes.push(ConfigNote::Deprecated(text));
        }
    }

    /// `--version`.
    pub fn asks_for_version(&self) -> bool {
        self.bool("version")
    }

    /// The flags that differ from their defaults, without passwords and tokens.
    pub(crate) fn changed_settings(&self) -> Vec<(&'static str, String)> {
        let changed = FLAGS.iter().filter(|flag| self.text(flag.name) != flag.default);
        let shown = |flag: &Flag| match flag.name {
            "initial-cluster-token" | "discovery-token" => "...".to_owned(),
            _ => redacted(flag, self.text(flag.name)),
        };
        changed.map(|flag| (flag.name, shown(flag))).collect()
    }

    /// The flag's value, or its default.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.values.get(name).map_or_else(|| default_of(name), String::as_str)
    }

    /// Like [`text`](Self::text), but `None` if the text is empty.
    pub(crate) fn nonempty_text(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.nonempty_text(name).map(PathBuf::from)
    }

    /// Whether the flag, its environment variable or its key in the file was given.
    pub(crate) fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The name under which the operator has set the flag, or would set it.
    pub(super) fn name_of(&self, flag: &str) -> String {
        let usual = if self.file.is_some() { Source::File(0) } else { Source::Line };
        self.given.get(flag).unwrap_or(&usual).name_of(flag)
    }

    pub(crate) fn bool(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    pub(crate) fn uint(&self, name: &str) -> u64 {
        self.text(name).parse().expect("validated during parsing")
    }

    pub(crate) fn int(&self, name: &str) -> i64 {
        self.text(name).parse().expect("validated during parsing")
    }

    pub(crate) fn duration(&self, name: &str) -> std::time::Duration {
        values::duration(self.text(name)).expect("validated during parsing")
    }
}

#[derive(PartialEq, Eq)]
enum Line {
    Help,
    Run,
}

pub(super) fn default_of(name: &str) -> &'static str {
    Flag::named(name).map_or("", |flag| flag.default)
}

pub(super) fn redacted(flag: &Flag, value: &str) -> String {
    match flag.name {
        "discovery-user" | "discovery-password" | "witness-user" | "witness-password" => "...".to_owned(),
        _ => urls::redact_passwords(value),
    }
}

/// The environment variable of a flag.
pub fn env_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

/// etcd's warnings.
const DEPRECATED: [(&str, &str); 2] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
    ),
];

/// Validates `value` for the flag's kind, and normalizes it.
pub(super) fn checked(flag: &Flag, value: &str) -> Result<String, String> {
    // No valid value ends with one, and it is invisible in a name or path.
    if value.ends_with('\r') {
        return Err(
            "it ends with a carriage return: the file it comes from has the line ends of Windows".into()
        );
    }
    let owned = || value.to_owned();
    let read = match flag.kind {
        Kind::Text => Ok(owned()),
        Kind::Bool => values::boolean(value).map(|on| on.to_string()).map_err(str::to_owned),
        Kind::Int => values::signed(value).map(|n| n.to_string()).map_err(str::to_owned),
        Kind::Uint => values::unsigned(value).map(|n| n.to_string()).map_err(str::to_owned),
        Kind::Uint32 => match values::unsigned(value) {
            Ok(number) if number <= u32::MAX.into() => Ok(number.to_string()),
            Ok(_) | Err("value out of range") => {
                Err(format!("strconv.ParseUint: parsing {value:?}: value out of range"))
            }
            Err(_) => Err(format!("strconv.ParseUint: parsing {value:?}: invalid syntax")),
        },
        Kind::Duration => values::duration(value).map(|_| owned()).map_err(str::to_owned),
        Kind::Gates => gates::parse(value).map(|_| owned()),
        Kind::Urls => urls::parse(value).map(|_| owned()),
        Kind::OneOf(choices) if choices.contains(&value) => Ok(owned()),
        Kind::OneOf(choices) => Err(format!("invalid value (it must be one of {})", choices.join(", "))),
    };
    read.map_err(|reason| with_quoting_advice(reason, value))
}

pub(super) fn with_quoting_advice(reason: String, value: &str) -> String {
    match is_quoted(value) {
        true => format!("{reason} (the quotes are part of the value, as docker --env-file passes them on)"),
        false => reason,
    }
}

fn is_quoted(value: &str) -> bool {
    let within = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    within('"') || within('\'')
}

/// The text of `--help`.
pub fn help() -> String {
    let mut text = String::from(
        "Usage:\n\n  graven [flags]\n    Start a member.\n\n  graven gateway start [flags]\n    Start a TCP gateway.\n\n  \
         graven grpc-proxy start [flags]\n    Start a gRPC proxy.\n\nFlags:\n\n",
    );
    for flag in FLAGS {
        let note = match flag.effect {
            Effect::Used if flag.own => " (not in etcd)",
            Effect::Used => "",
            Effect::Inert => " (accepted, no effect)",
        };
        text.push_str(&format!("  --{} '{}'\n    {}{}\n", flag.name, flag.default, flag.help, note));
        if flag.kind == Kind::Gates {
            text.push_str(&gates::help());
        }
    }
    text.push_str(
        "\nThe --experimental-* flags of etcd 3.4 to 3.6 are aliases of these flags and feature gates.\n",
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    fn parse(line: &str, env: &[(&str, &str)]) -> Result<Flags, FlagError> {
        let env = env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        match Flags::parse(words(line), env)? {
            Parsed::Run(flags) => Ok(flags),
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    #[test]
    fn go_spellings() {
        for line in ["--name a", "-name a", "--name=a", "-name=a"] {
            assert_eq!(parse(line, &[]).unwrap().text("name"), "a", "{line}");
        }
        assert!(parse("--socket-reuse-port", &[]).unwrap().bool("socket-reuse-port"));
        assert!(!parse("--socket-reuse-port=F", &[]).unwrap().bool("socket-reuse-port"));
        assert_eq!(parse("--name=", &[]).unwrap().text("name"), "");
    }

    #[test]
    fn repeated_prefixes_add_up() {
        let flags =
            parse("--uncompressed-prefixes=/a/,/b/ --name=x --uncompressed-prefixes /c/ --name=y", &[])
                .unwrap();
        assert_eq!((flags.text("uncompressed-prefixes"), flags.text("name")), ("/a/,/b/,/c/", "y"));
    }

    #[test]
    fn errors_name_the_flag() {
        let cases = [
            ("--nmae x", "flag provided but not defined: -nmae"),
            ("--name", "flag needs an argument: -name"),
            ("---name x", "bad flag syntax: ---name"),
            ("--=x", "bad flag syntax: --=x"),
            ("--pre-vote=2", "invalid boolean value \"2\" for -pre-vote: parse error"),
            ("--max-txn-ops -1", "invalid value \"-1\" for flag -max-txn-ops: parse error"),
            (
                "--max-concurrent-streams 4294967296",
                "invalid value \"4294967296\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \"4294967296\": value out of range",
            ),
            (
                "--grpc-keepalive-interval 5",
                "invalid value \"5\" for flag -grpc-keepalive-interval: parse error",
            ),
            (
                "--initial-cluster-state old",
                "invalid value \"old\" for flag -initial-cluster-state: invalid value (it must be one of new, existing)",
            ),
            ("--experimental-foo=1", "flag provided but not defined: -experimental-foo"),
            ("serve", "\"serve\" is not a valid flag"),
            ("--pre-vote false", "\"false\" is not a valid flag"),
            ("-- x", "\"x\" is not a valid flag"),
        ];
        for (line, text) in cases {
            assert_eq!(parse(line, &[]).unwrap_err().to_string(), text, "{line}");
        }
    }

    #[test]
    fn feature_gates_given_twice_add_up() {
        let flags =
            parse("--feature-gates AllAlpha=true --feature-gates=LeaseCheckpoint=false", &[]).unwrap();
        assert_eq!(flags.text("feature-gates"), "AllAlpha=true,LeaseCheckpoint=false");
        let error = parse("--feature-gates X=true", &[]).unwrap_err();
        let text = "invalid value \"X=true\" for flag -feature-gates: unrecognized feature gate: X";
        assert_eq!(error, FlagError::Usage(text.to_owned()));
    }

    #[test]
    fn every_default_is_of_its_kind() {
        for flag in FLAGS {
            assert!(checked(flag, flag.default).is_ok(), "{}", flag.name);
        }
        let mut names: Vec<_> = FLAGS.iter().map(|f| f.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), FLAGS.len(), "a flag is defined twice");
    }
}
