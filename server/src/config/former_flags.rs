//! Flags that etcd had before 3.7, and that installers such as kubeadm and Kubespray write for those versions.
//!
//! A renamed flag is an alias, on the command line, in the environment and in a configuration file. If both names are
//! given, the current one counts. A removed flag is accepted if its value leaves the feature off. Otherwise the command
//! line is rejected and a variable or key is ignored, as by etcd 3.7, and the message says what to use instead.

use super::command_line::{FlagError, Flags, Source, checked, env_name};
use super::flag_table::{Effect, Flag, Kind};

#[derive(Debug)]
pub(super) struct FormerFlag {
    pub(super) name: &'static str,
    successor: Successor,
}

#[derive(Clone, Copy, Debug)]
enum Successor {
    Flag(&'static str),
    Gate(&'static str),
    /// The feature is gone. `off` is the value that turns it off, or `None` if no value has an effect.
    None {
        kind: Kind,
        off: Option<&'static str>,
        advice: &'static str,
    },
}

const fn renamed(name: &'static str, flag: &'static str) -> FormerFlag {
    FormerFlag { name, successor: Successor::Flag(flag) }
}

/// A flag that has only lost its prefix.
const fn stable(name: &'static str) -> FormerFlag {
    renamed(name, name.split_at("experimental-".len()).1)
}

const fn gate(name: &'static str, gate: &'static str) -> FormerFlag {
    FormerFlag { name, successor: Successor::Gate(gate) }
}

const fn removed(name: &'static str, kind: Kind, off: &'static str, advice: &'static str) -> FormerFlag {
    FormerFlag { name, successor: Successor::None { kind, off: Some(off), advice } }
}

const fn unused(name: &'static str, kind: Kind, advice: &'static str) -> FormerFlag {
    FormerFlag { name, successor: Successor::None { kind, off: None, advice } }
}

const V2_API: &str = "the v2 API is gone, and clients must use the v3 API";
const V2_PROXY: &str = "the v2 proxy is gone; use `graven grpc-proxy start` or `graven gateway start`";
const V2_DISCOVERY: &str =
    "use --discovery-token with --discovery-endpoints, --discovery-srv or --initial-cluster";

pub(super) const FORMER: &[FormerFlag] = &[
    stable("experimental-backend-bbolt-freelist-type"),
    stable("experimental-bootstrap-defrag-threshold-megabytes"),
    stable("experimental-compact-hash-check-time"),
    stable("experimental-compaction-batch-limit"),
    stable("experimental-compaction-sleep-interval"),
    stable("experimental-corrupt-check-time"),
    stable("experimental-distributed-tracing-address"),
    stable("experimental-distributed-tracing-instance-id"),
    stable("experimental-distributed-tracing-sampling-rate"),
    stable("experimental-distributed-tracing-service-name"),
    stable("experimental-downgrade-check-time"),
    stable("experimental-enable-distributed-tracing"),
    stable("experimental-max-learners"),
    stable("experimental-memory-mlock"),
    stable("experimental-peer-skip-client-san-verification"),
    stable("experimental-snapshot-catchup-entries"),
    stable("experimental-warning-apply-duration"),
    stable("experimental-warning-unary-request-duration"),
    stable("experimental-watch-progress-notify-interval"),
    renamed("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    gate("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    gate("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    gate("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    gate("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    gate("experimental-set-member-localaddr", "SetMemberLocalAddr"),
    gate("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
    gate("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
    removed("ca-file", Kind::Text, "", "use --trusted-ca-file with --client-cert-auth"),
    removed("peer-ca-file", Kind::Text, "", "use --peer-trusted-ca-file with --peer-client-cert-auth"),
    removed("debug", Kind::Bool, "false", "use --log-level=debug"),
    removed("log-output", Kind::Text, "default", "use --log-outputs"),
    removed("log-package-levels", Kind::Text, "", "use --log-level"),
    removed("next-cluster-version-compatible", Kind::Bool, "false", "use --reported-version"),
    removed("enable-v2", Kind::Bool, "false", V2_API),
    removed("experimental-enable-v2v3", Kind::Text, "", V2_API),
    removed("discovery", Kind::Text, "", V2_DISCOVERY),
    unused("discovery-proxy", Kind::Text, V2_DISCOVERY),
    removed("proxy", Kind::Text, "off", V2_PROXY),
    unused("proxy-dial-timeout", Kind::Uint, V2_PROXY),
    unused("proxy-failure-wait", Kind::Uint, V2_PROXY),
    unused("proxy-read-timeout", Kind::Uint, V2_PROXY),
    unused("proxy-refresh-interval", Kind::Uint, V2_PROXY),
    unused("proxy-write-timeout", Kind::Uint, V2_PROXY),
    unused(
        "experimental-wait-cluster-ready-timeout",
        Kind::Duration,
        "a member always waits for its cluster",
    ),
];

/// A validated value of a former flag.
#[derive(Clone, Debug)]
pub(super) struct FormerSetting {
    pub(super) flag: &'static FormerFlag,
    value: String,
    source: Source,
}

impl FormerFlag {
    pub(super) fn named(name: &str) -> Option<&'static FormerFlag> {
        FORMER.iter().find(|former| former.name == name)
    }

    /// Describes it as a flag, for parsing its value.
    pub(super) fn as_flag(&self) -> Flag {
        let kind = match self.successor {
            Successor::Flag(name) => current(name).kind,
            Successor::Gate(_) => Kind::Bool,
            Successor::None { kind, .. } => kind,
        };
        Flag { name: self.name, kind, default: "", effect: Effect::Used, help: "", own: false }
    }

    pub(super) fn is_alias(&self) -> bool {
        !matches!(self.successor, Successor::None { .. })
    }

    /// Rejects a value on the command line that asks for a removed feature. The first line of the error is etcd's.
    pub(super) fn check_available(&self, value: &str) -> Result<(), FlagError> {
        match self.successor {
            Successor::None { off: Some(off), advice, .. } if value != off => Err(FlagError::Usage(format!(
                "flag provided but not defined: -{0}\netcd has removed --{0}: {advice}",
                self.name
            ))),
            _ => Ok(()),
        }
    }

    fn place(&self, source: Source) -> String {
        match source {
            Source::Line => format!("--{}", self.name),
            Source::Env => env_name(self.name),
            Source::File(line) => format!("{} (line {line})", self.name),
        }
    }
}

fn current(name: &str) -> &'static Flag {
    Flag::named(name).expect("the table names current flags")
}

impl Flags {
    /// Records the value of a former flag. An invalid one is ignored with a warning, because etcd 3.7 starts with it.
    pub(super) fn add_former(
        &mut self,
        flag: &'static FormerFlag,
        value: Result<String, String>,
        source: Source,
    ) {
        match value.and_then(|value| checked(&flag.as_flag(), &value)) {
            Ok(value) => self.former.push(FormerSetting { flag, value, source }),
            Err(reason) => self.warnings.push(format!("{} is ignored: {reason}", flag.place(source))),
        }
    }

    /// Sets the current flags from the former ones. Call it after all settings are read.
    pub(super) fn resolve_former(&mut self) {
        // The last value of a flag counts, and the command line counts before the environment.
        let mut settings = std::mem::take(&mut self.former);
        settings.reverse();
        settings.sort_by_key(|setting| setting.source != Source::Line);
        for FormerSetting { flag, value, source } in settings {
            let outcome = match flag.successor {
                Successor::Flag(name) if self.is_given(name) => {
                    format!("is ignored, because --{name} is set too")
                }
                Successor::Flag(name) => {
                    self.set(current(name), value, source);
                    format!("is deprecated; use --{name}")
                }
                Successor::Gate(gate) if self.sets_gate(gate) => {
                    format!("is ignored, because the feature gate {gate} is set too")
                }
                Successor::Gate(gate) => {
                    self.set(current("feature-gates"), format!("{gate}={value}"), source);
                    format!("is deprecated; use --feature-gates={gate}={value}")
                }
                Successor::None { advice, .. } => {
                    format!("was removed from etcd and has no effect: {advice}")
                }
            };
            self.warnings.push(format!("{} {outcome}", flag.place(source)));
        }
    }

    fn sets_gate(&self, gate: &str) -> bool {
        let mut settings = self.text("feature-gates").split(',');
        settings.any(|setting| setting.split('=').next().is_some_and(|name| name.trim() == gate))
    }
}

#[cfg(test)]
mod tests {
    use super::super::command_line::Parsed;
    use super::super::{ConfigNote, gates};
    use super::*;

    fn parse(line: &str, environment: &[(&str, &str)]) -> Result<Flags, FlagError> {
        let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        match Flags::parse(line.split_whitespace().map(str::to_owned), environment)? {
            Parsed::Run(flags) => Ok(flags),
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    fn parse_file(text: &str) -> Flags {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        parse(&format!("--config-file {}", file.path().display()), &[]).unwrap()
    }

    #[test]
    fn every_alias_works_as_a_flag_a_variable_and_a_key() {
        for former in FORMER.iter().filter(|former| former.is_alias()) {
            let (value, in_file) = match former.as_flag().kind {
                Kind::Bool => ("true", "true"),
                Kind::Duration => ("7ns", "7"),
                Kind::Text => ("seven", "seven"),
                _ => ("7", "7"),
            };
            let (name, expected) = match former.successor {
                Successor::Flag(name) => (name, value.to_owned()),
                Successor::Gate(gate) => ("feature-gates", format!("{gate}=true")),
                Successor::None { .. } => unreachable!(),
            };
            for flags in [
                parse(&format!("--{}={value}", former.name), &[]).unwrap(),
                parse("", &[(&env_name(former.name), value)]).unwrap(),
                parse_file(&format!("{}: {in_file}", former.name)),
            ] {
                assert_eq!(flags.text(name), expected, "{}", former.name);
                gates::parse(flags.text("feature-gates")).unwrap();
                assert!(flags.warnings[0].contains(&format!("use --{name}")), "{:?}", flags.warnings);
                let is_unknown =
                    |note| matches!(note, ConfigNote::UnknownVariable(_) | ConfigNote::UnknownKey { .. });
                assert!(!flags.notes.into_iter().any(is_unknown), "{}", former.name);
            }
        }
    }

    #[test]
    fn the_current_name_counts_before_the_former_one() {
        let variable = [("ETCD_EXPERIMENTAL_MAX_LEARNERS", "4")];
        for (line, expected) in [
            ("--max-learners 2 --experimental-max-learners 3", 2),
            ("--experimental-max-learners 3 --max-learners 2", 2),
            ("--experimental-max-learners 2 --experimental-max-learners 3", 3),
            ("", 4),
        ] {
            assert_eq!(parse(line, &variable).unwrap().int("max-learners"), expected, "{line}");
        }
        let line = "--experimental-initial-corrupt-check --experimental-enable-lease-checkpoint";
        let flags = parse(line, &[("ETCD_FEATURE_GATES", "InitialCorruptCheck=false")]).unwrap();
        assert_eq!(flags.text("feature-gates"), "InitialCorruptCheck=false,LeaseCheckpoint=true");
    }

    #[test]
    fn an_invalid_value_is_rejected_only_on_the_command_line() {
        let error = parse("--experimental-max-learners x", &[]).unwrap_err().to_string();
        assert_eq!(error, "invalid value \"x\" for flag -experimental-max-learners: parse error");
        let variable = parse("", &[("ETCD_EXPERIMENTAL_MAX_LEARNERS", "x")]).unwrap();
        for flags in [variable, parse_file("experimental-max-learners: x")] {
            assert!(!flags.is_given("max-learners") && flags.warnings[0].contains("is ignored"));
        }
    }

    #[test]
    fn a_removed_flag_names_its_replacement() {
        parse("--enable-v2=false --proxy off --proxy-dial-timeout 1000 --discovery= --debug=0", &[]).unwrap();
        for (line, advice) in [
            ("--enable-v2", "v3 API"),
            ("--proxy on", "grpc-proxy"),
            ("--discovery x", "--discovery-endpoints"),
            ("--peer-ca-file x", "--peer-trusted-ca-file"),
        ] {
            assert!(
                matches!(parse(line, &[]), Err(FlagError::Usage(text)) if text.contains(advice)),
                "{line}"
            );
        }
        for flags in [parse("", &[("ETCD_DEBUG", "true")]).unwrap(), parse_file("debug: true")] {
            assert!(
                flags.warnings[0].ends_with("has no effect: use --log-level=debug"),
                "{:?}",
                flags.warnings
            );
        }
    }
}
