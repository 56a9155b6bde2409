//! Flags from the environment: `ETCD_` and the flag's name in upper case, with `_` for `-`.
//!
//! The rules are etcd's. A variable sets a flag that the command line omits; if both are given, the member does not
//! start. An empty variable counts as unset, and an unknown `ETCD_` variable is logged. Of several invalid values, the
//! last in the order of flag names is reported. Unlike in etcd, a setting that restricts access is never ignored.

use std::path::{Path, PathBuf};

use super::auth::{FILE_FLAG, RootPassword, VARIABLE};
use super::command_line::{FlagError, Flags, Source, checked, env_name, redacted};
use super::flag_table::{FLAGS, Flag, IGNORED};
use super::former_flags::FORMER;
use super::{ConfigNote, file, restrictions};

/// Variables that are not flags.
const NO_FLAGS: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", VARIABLE];

/// This variable does not set `--version`.
const SPECIAL: &str = "ETCD_VERSION";

/// The variables of these flags are only defaults: the command line and a configuration file override them, and they
/// hold beside such a file. Users cannot unset the first in the image, and ignoring the second would admit everybody.
const DEFAULTS: [&str; 2] = ["adopt-etcd-data", FILE_FLAG];

impl Flags {
    /// Reads the configuration file if one is named, and otherwise the environment.
    pub(super) fn read_settings(&mut self, environment: &[(String, String)]) -> Result<(), FlagError> {
        let mut variables = environment.to_vec();
        if let Some(path) = self.config_file(environment) {
            let file = file::read(&path)?;
            self.require_restrictions_in(&file, &path, environment)?;
            let beside = self.ignored_settings(environment);
            *self = file;
            self.notes.extend(beside);
            variables.retain(|(name, _)| !is_known(name) || DEFAULTS.map(env_name).contains(name));
        }
        let is_overridden = |flag: &&str| self.is_given(flag) && !self.text(flag).is_empty();
        variables.retain(|(name, _)| !DEFAULTS.iter().any(|it| is_overridden(it) && env_name(it) == *name));
        self.read_environment(&variables)?;
        let variable = find(environment, VARIABLE).map(|text| RootPassword::Variable(text.to_owned()));
        let file = self.nonempty_text(FILE_FLAG).map(|path| RootPassword::File(path.into()));
        self.root_password = file.or(variable);
        Ok(())
    }

    pub(super) fn config_file(&self, environment: &[(String, String)]) -> Option<PathBuf> {
        let variable = || find(environment, &env_name("config-file"));
        Some(self.text("config-file")).filter(|path| !path.is_empty()).or_else(variable).map(PathBuf::from)
    }

    /// Fails if a flag or a variable restricts access, and the file does not say the same.
    fn require_restrictions_in(
        &self,
        file: &Flags,
        path: &Path,
        environment: &[(String, String)],
    ) -> Result<(), FlagError> {
        for flag in FLAGS {
            let variable = env_name(flag.name);
            let of_variable = find(environment, &variable).filter(|_| !DEFAULTS.contains(&flag.name));
            let of_line = self.is_given(flag.name).then(|| self.text(flag.name));
            for (name, value) in [(format!("--{}", flag.name), of_line), (variable, of_variable)] {
                let Some(value) = value.filter(|value| restrictions::restricts(flag.name, value)) else {
                    continue;
                };
                if !checked(flag, value).is_ok_and(|value| value == file.text(flag.name)) {
                    let (path, key) = (path.display(), file::key_of(flag.name));
                    return Err(FlagError::Refused(format!(
                        "{name} has no effect beside a configuration file: move it into {path}, as {key}"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Fails if an unknown variable looks like one that restricts access.
    fn reject_misspelled(&self, name: &str, value: &str) -> Result<(), FlagError> {
        let upper = name.trim_start_matches(|it: char| !it.is_alphanumeric()).to_ascii_uppercase();
        // Without the separator these would be the variables of the tools, such as `ETCDCTL_KEY_FILE`.
        let rest = ["ETCD_", "ETCD-", "GRAVEN_"].iter().find_map(|prefix| upper.strip_prefix(prefix));
        let Some(flag) = rest.and_then(|rest| restrictions::meant_by(rest, value)) else { return Ok(()) };
        // Old installers write `ETCD_CA_FILE` beside its successor.
        let is_former = FORMER.iter().any(|former| env_name(former.name) == name);
        if is_known(name) || is_former && self.nonempty_text(flag).is_some() {
            return Ok(());
        }
        let right = match self.file {
            Some(_) => format!("{} in the configuration file", file::key_of(flag)),
            None if flag == FILE_FLAG => format!("{VARIABLE} or {}", env_name(flag)),
            None => env_name(flag),
        };
        Err(FlagError::Refused(format!(
            "{name} has no effect, but looks like a setting that restricts access: replace it by {right}, or unset it"
        )))
    }

    /// The flags and variables that are ignored because there is a configuration file.
    fn ignored_settings(&self, environment: &[(String, String)]) -> Option<ConfigNote> {
        let current = FLAGS.iter().map(|flag| flag.name).filter(|name| *name != "config-file");
        let aliases = FORMER.iter().filter(|former| former.is_alias()).map(|former| former.name);
        let is_given =
            |name: &&str| self.is_given(name) || self.former.iter().any(|given| given.flag.name == *name);
        let (given, unset): (Vec<_>, Vec<_>) = current.chain(aliases).partition(is_given);
        let flags = given.into_iter().map(|name| format!("--{name}"));
        let variables = unset.into_iter().filter(|name| !DEFAULTS.contains(name)).map(env_name);
        let variables = variables.filter(|variable| find(environment, variable).is_some());
        let names: Vec<_> = flags.chain(variables).collect();
        (!names.is_empty()).then(|| ConfigNote::BesideFile(names.join(", ")))
    }

    fn read_environment(&mut self, environment: &[(String, String)]) -> Result<(), FlagError> {
        let shadows = |(name, _): &&(String, String)| {
            FLAGS.iter().any(|flag| self.is_given(flag.name) && env_name(flag.name) == *name)
        };
        if let Some((name, _)) = environment.iter().find(shadows) {
            return Err(FlagError::Shadowed { env: name.clone() });
        }
        let mut flags: Vec<&'static Flag> = FLAGS.iter().collect();
        flags.sort_by_key(|flag| flag.name);
        let mut result = Ok(());
        for flag in flags {
            let name = env_name(flag.name);
            let Some(value) = find(environment, &name) else { continue };
            if name == SPECIAL {
                self.notes.push(ConfigNote::SpecialVariable { key: name, value: value.to_owned() });
                continue;
            }
            match checked(flag, value) {
                Ok(checked) => self.set(flag, checked, Source::Env),
                Err(reason) => {
                    let value = redacted(flag, value);
                    result = Err(FlagError::Refused(format!("invalid value {value:?} for {name}: {reason}")));
                }
            }
            self.notes.push(ConfigNote::UsedVariable { name, value: redacted(flag, value) });
        }
        for former in FORMER {
            let name = env_name(former.name);
            let Some(value) = find(environment, &name) else { continue };
            self.add_former(former, Ok(value.to_owned()), Source::Env);
            if former.is_alias() {
                self.notes.push(ConfigNote::UsedVariable { name, value: redacted(&former.as_flag(), value) });
            }
        }
        // Ignored flags still have their variables.
        for name in IGNORED.iter().map(|flag| env_name(flag)) {
            if let Some(value) = find(environment, &name) {
                self.notes.push(ConfigNote::UsedVariable { name, value: value.to_owned() });
            }
        }
        result?;
        environment.iter().try_for_each(|(name, value)| self.reject_misspelled(name, value))?;
        // Beside a file etcd logs no variable, so its users may keep secrets in them.
        let is_hidden = self.file.is_some();
        self.notes
            .extend(environment.iter().filter_map(|(name, value)| note_if_unknown(name, value, is_hidden)));
        Ok(())
    }
}

fn note_if_unknown(name: &str, value: &str, is_hidden: bool) -> Option<ConfigNote> {
    let is_setting = name.starts_with("ETCD_") || name == "BITNAMI_DEBUG";
    let is_unknown = is_setting && (value.is_empty() || !is_known(name));
    let value = if is_hidden || names_a_secret(name) { "..." } else { value };
    is_unknown.then(|| ConfigNote::UnknownVariable(format!("{name}={value}")))
}

fn is_known(variable: &str) -> bool {
    let aliases = FORMER.iter().filter(|former| former.is_alias()).map(|former| former.name);
    let mut names = FLAGS.iter().map(|flag| flag.name).chain(IGNORED.iter().copied()).chain(aliases);
    NO_FLAGS.contains(&variable) || names.any(|flag| env_name(flag) == variable)
}

/// Container images define their own variables with passwords.
fn names_a_secret(variable: &str) -> bool {
    ["PASS", "SECRET", "AUTH_FLAGS"].iter().any(|word| variable.to_ascii_uppercase().contains(word))
}

/// The value of a variable, unless it is empty.
pub(super) fn find<'e>(environment: &'e [(String, String)], name: &str) -> Option<&'e str> {
    let found = environment.iter().find(|(known, _)| known == name);
    found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::command_line::Parsed;
    use super::*;

    fn parse(line: &str, environment: &[(&str, &str)]) -> Result<Flags, FlagError> {
        let environment = environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        match Flags::parse(line.split_whitespace().map(str::to_owned), environment)? {
            Parsed::Run(flags) => Ok(flags),
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    #[test]
    fn the_environment_sets_flags_that_are_not_given() {
        let environment = [
            ("ETCD_NAME", "e"),
            ("ETCD_DATA_DIR", ""),
            ("ETCD_WHAT", "1"),
            ("ETCD_FORCE", "1"),
            ("ETCD_APP_PASSWORD", "secret"),
        ];
        let flags = parse("", &environment).unwrap();
        assert_eq!(flags.text("name"), "e");
        assert!(!flags.is_given("data-dir"));
        let used =
            |name: &str, value: &str| ConfigNote::UsedVariable { name: name.into(), value: value.into() };
        let unknown = |text: &str| ConfigNote::UnknownVariable(text.into());
        let expected = [
            used("ETCD_NAME", "e"),
            used("ETCD_FORCE", "1"),
            unknown("ETCD_DATA_DIR="),
            unknown("ETCD_WHAT=1"),
            unknown("ETCD_APP_PASSWORD=..."),
        ];
        assert_eq!(flags.notes, expected);
    }

    #[test]
    fn flag_and_variable_exclude_each_other() {
        for value in ["e", ""] {
            let shadowed = FlagError::Shadowed { env: "ETCD_NAME".to_owned() };
            assert_eq!(
                parse("--name a", &[("ETCD_SNAPSHOT_COUNT", "x"), ("ETCD_NAME", value)]).unwrap_err(),
                shadowed
            );
        }
    }

    #[test]
    fn the_variable_of_the_image_is_only_a_default() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            std::fs::write(dir.path().join(name), text).unwrap();
            format!("--config-file {}", dir.path().join(name).display())
        };
        for (line, expected) in [
            (String::new(), true),
            ("--adopt-etcd-data".to_owned(), true),
            ("--adopt-etcd-data=false".to_owned(), false),
            (file("silent.yml", "name: f\n"), true),
            (file("off.yml", "adopt-etcd-data: false\n"), false),
        ] {
            let flags = parse(&line, &[("ETCD_ADOPT_ETCD_DATA", "true")]).unwrap();
            assert_eq!(flags.bool("adopt-etcd-data"), expected, "{line}");
        }
    }

    #[test]
    fn the_root_password_is_never_ignored_or_shown() {
        let (variable, file) = ((VARIABLE, "planted"), ("ETCD_ROOT_PASSWORD_FILE", "f"));
        for line in ["", "--config-file /dev/null"] {
            let flags = parse(line, &[variable]).unwrap();
            assert_eq!(flags.root_password, Some(RootPassword::Variable("planted".into())));
            assert!(!format!("{flags:?}").contains("planted"));
            let flags = parse(line, &[variable, file]).unwrap();
            assert_eq!(flags.root_password, Some(RootPassword::File("f".into())));
        }
        let error = parse("--config-file /dev/null --root-password-file f", &[]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "--root-password-file has no effect beside a configuration file: move it into /dev/null, as root-password-file"
        );
        parse("--root-password-file=", &[file]).unwrap_err();
    }

    #[test]
    fn an_unknown_variable_that_may_be_secret_is_only_named() {
        for (line, name) in [("", "ETCD_ROOT_PASS"), ("--config-file /dev/null", "ETCD_CREDENTIALS")] {
            let notes = parse(line, &[(name, "planted")]).unwrap().notes;
            assert!(notes.contains(&ConfigNote::UnknownVariable(format!("{name}=..."))), "{notes:?}");
        }
    }

    #[test]
    fn settings_for_bitnamis_image_get_advice_to_use_the_variant() {
        let flags = parse("", &[("ALLOW_NONE_AUTHENTICATION", "yes")]).unwrap();
        assert!(flags.warnings[0].contains("bitnami tag") && !flags.is_given("listen-client-urls"));
        let forbidden = ("ALLOW_NONE_AUTHENTICATION", "no");
        assert!(parse("", &[forbidden]).unwrap_err().to_string().starts_with("set ETCD_ROOT_PASSWORD"));
        parse("", &[forbidden, (VARIABLE, "p")]).unwrap();
    }

    #[test]
    fn a_restriction_beside_a_file_must_repeat_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "client-transport-security: {client-cert-auth: true, trusted-ca-file: a}")
            .unwrap();
        let beside = |flags, variables: &[_]| {
            parse(&format!("--config-file={} {flags}", file.path().display()), variables).map(drop)
        };
        let harmless =
            "--client-cert-auth --trusted-ca-file=a --peer-client-cert-auth=false --peer-crl-file= --cors=*";
        beside(
            harmless,
            &[("ETCD_CLIENT_CERT_AUTH", "1"), ("ETCD_CA_FILE", "b"), ("ETCD_AUTO_TLS", "false")],
        )
        .unwrap();
        for flag in
            ["--trusted-ca-file=b", "--users-file=u", "--enable-grpc-gateway=false", "--backup-key-file=k"]
        {
            let error = beside(flag, &[]).unwrap_err().to_string();
            assert!(error.starts_with(flag.split('=').next().unwrap()), "{error}");
        }
        for name in
            ["ETCD_PEER_CLIENT_CERT_AUTH", "ETCD_HOST_WHITELIST", "ETCD_PEER_CA_FILE", "etcd_users_file"]
        {
            let error = beside("", &[(name, "planted")]).unwrap_err().to_string();
            assert!(error.starts_with(name) && !error.contains("planted"), "{error}");
        }
    }

    #[test]
    fn the_last_bad_value_is_reported() {
        let environment = [("ETCD_SNAPSHOT_COUNT", "many"), ("ETCD_HEARTBEAT_INTERVAL", "x")];
        let text = "invalid value \"many\" for ETCD_SNAPSHOT_COUNT: parse error";
        assert_eq!(parse("", &environment).unwrap_err(), FlagError::Refused(text.to_owned()));
    }

    #[test]
    fn the_version_is_no_variable() {
        let flags = parse("", &[("ETCD_VERSION", "3.7")]).unwrap();
        assert!(!flags.asks_for_version());
        assert_eq!(flags.notes, [ConfigNote::SpecialVariable { key: SPECIAL.into(), value: "3.7".into() }]);
        // `--version` works even with an invalid environment.
        assert!(parse("--version", &[("ETCD_SNAPSHOT_COUNT", "x")]).unwrap().asks_for_version());
    }

    #[test]
    fn a_configuration_file_overrides_flags_and_environment() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.yml");
        std::fs::write(&path, "name: f\n").unwrap();
        let path = path.to_str().unwrap();
        let by_flag =
            parse(&format!("--config-file {path} --name l"), &[("ETCD_NAME", "e"), ("ETCD_MAX_WALS", "x")]);
        let by_variable = parse("--name l", &[("ETCD_CONFIG_FILE", path), ("ETCD_MAX_WALS", "x")]);
        for flags in [by_flag, by_variable] {
            let flags = flags.unwrap();
            assert_eq!((flags.text("name"), flags.uint("max-wals")), ("f", 5));
            let beside = ConfigNote::BesideFile("--name, ETCD_MAX_WALS".to_owned());
            assert_eq!(flags.notes, [ConfigNote::File(path.into()), beside]);
        }
        let none = format!("{path}.none");
        let text = format!("open {none}: no such file or directory");
        assert_eq!(parse(&format!("--config-file {none}"), &[]).unwrap_err(), FlagError::Refused(text));
    }

    /// `docker --env-file` passes on quotes and Windows line endings unchanged.
    #[test]
    fn quotes_and_carriage_returns_are_named() {
        for flag in ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_SNAPSHOT_COUNT"] {
            let error = parse("", &[(flag, "1\r")]).unwrap_err().to_string();
            assert!(error.contains(flag) && error.contains("line ends of Windows"), "{error}");
        }
        let line = vec!["--name".to_owned(), "a\r".to_owned()];
        assert!(Flags::parse(line, []).unwrap_err().to_string().contains("line ends of Windows"));

        let error = parse("", &[("ETCD_SNAPSHOT_COUNT", "\"100\"")]).unwrap_err().to_string();
        assert!(error.contains("ETCD_SNAPSHOT_COUNT: parse error (the quotes are part of"), "{error}");
        // A name may contain quotes.
        let flags = parse("", &[("ETCD_NAME", "'a'")]).unwrap();
        assert_eq!(flags.text("name"), "'a'");
        assert!(flags.warnings.iter().any(|n| n == "the value of ETCD_NAME has quotes as a part of it: 'a'"));
    }
}
