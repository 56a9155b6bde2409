//! Flags from the environment: `ETCD_` and the flag's name in upper case, with `_` for `-`.
//!
//! The rules are etcd's. A variable sets a flag that the command line omits; if both are given, the member does not
//! start. An empty variable counts as unset, and an unknown `ETCD_` variable is logged. Of several invalid values, the
//! last in the order of flag names is reported.
//!
//! The variant of the image that replaces Bitnami's etcd image also has that image's variables and defaults.

use std::path::{Path, PathBuf};

use net::discovery::Location;

use super::auth::{FILE_FLAG, RootPassword, VARIABLE};
use super::command_line::{FlagError, Flags, Source, checked, env_name, redacted};
use super::flag_table::{FLAGS, Flag, IGNORED, Kind};
use super::former_flags::FORMER;
use super::notes::ConfigNote;
use super::{file, urls};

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
            if self.is_given(FILE_FLAG) {
                return Err(FlagError::Refused(format!("move --{FILE_FLAG} into {}", path.display())));
            }
            let beside = self.ignored_settings(environment);
            *self = file::read(&path)?;
            self.notes.extend(beside);
            variables.retain(|(name, _)| !is_known(name) || DEFAULTS.map(env_name).contains(name));
        }
        variables.retain(|(name, _)| !DEFAULTS.iter().any(|it| self.is_given(it) && env_name(it) == *name));
        if find(environment, "ALLOW_NONE_AUTHENTICATION").is_some() {
            let text = "ALLOW_NONE_AUTHENTICATION and /bitnami/etcd are used only by the image's bitnami tag";
            self.warnings.push(text.to_owned());
        }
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
        // Beside a file etcd logs no variable, so its users may keep secrets in them.
        let is_hidden = self.file.is_some();
        self.notes
            .extend(environment.iter().filter_map(|(name, value)| note_if_unknown(name, value, is_hidden)));
        result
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

const DATA_DIR: &str = "/bitnami/etcd/data";
const CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";
/// Bitnami's manual names this file, but its scripts do not read it.
const UNREAD_FILE: &str = "/opt/bitnami/etcd/conf/etcd.conf.yml";
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const INITIAL_CLUSTER: &str = "ETCD_INITIAL_CLUSTER";
const FROM_SNAPSHOT: &str = "ETCD_START_FROM_SNAPSHOT";

impl Flags {
    /// Like `read_settings`, by the rules of Bitnami's scripts.
    pub(super) fn read_as_bitnami(&mut self, environment: &[(String, String)]) -> Result<(), FlagError> {
        let uses_own_file =
            Path::new(CONFIG_FILE).is_file() && ["", CONFIG_FILE].contains(&self.text("config-file"));
        if uses_own_file {
            self.set_named("config-file", CONFIG_FILE);
        }
        let mut variables = translate(environment, self.config_file(environment).as_deref())?;
        let mut take = |name: &str| variables.extract_if(.., |one| one.0 == name).last().map(|one| one.1);
        let (allows_none, restores) = (is_yes(take(ALLOW_NONE)), is_yes(take(FROM_SNAPSHOT)));
        let cluster = if uses_own_file { take(INITIAL_CLUSTER) } else { None };
        self.read_settings(&variables)?;
        if let Some(cluster) = &cluster {
            self.set_named("initial-cluster", cluster);
        }
        let is_from_variable = self.file.is_none() && find(&variables, INITIAL_CLUSTER).is_some();
        if cluster.is_some() || is_from_variable {
            self.expand_host_names();
        }
        if self.file.is_none() && Path::new(UNREAD_FILE).exists() {
            self.warnings.push(format!("{UNREAD_FILE} is read only if ETCD_CONFIG_FILE names it"));
        }
        for (name, host) in [("listen-client-urls", "0.0.0.0"), ("advertise-client-urls", "127.0.0.1")] {
            if self.file.is_none() && !self.is_given(name) {
                self.set_named(name, &format!("http://{host}:2379"));
            }
        }
        self.choose_data_dir(find(environment, "ETCD_DATA_DIR"), DATA_DIR)?;
        if restores && !has_member(self.text("data-dir")) {
            let advice = "run `gravenutl snapshot restore` before the first start";
            return Err(FlagError::Refused(format!("{FROM_SNAPSHOT} is not supported: {advice}")));
        }
        if !allows_none && self.root_password.is_none() && self.text("users-file").is_empty() {
            let advice = "set ETCD_ROOT_PASSWORD or ETCD_ROOT_PASSWORD_FILE";
            return Err(FlagError::Refused(format!("{advice}, or {ALLOW_NONE}=yes to serve everybody")));
        }
        Ok(())
    }

    /// Bitnami's scripts accept a list of host names as the initial cluster. Each is also the name of its member, and
    /// gets the scheme and the port of the advertised peer URL.
    fn expand_host_names(&mut self) {
        let list = self.text("initial-cluster");
        if list.contains(['=', '/']) {
            return;
        }
        // An invalid URL is reported with the other flags.
        let Ok(own_urls) = urls::of_flag(self, "initial-advertise-peer-urls") else { return };
        let Some(own_url) = own_urls.first() else { return };
        let Location::Host { port, .. } = &own_url.location else { return };
        let scheme = if own_url.is_secure { "https" } else { "http" };
        let hosts = list.split([',', ';']).flat_map(str::split_whitespace);
        let members: Vec<_> = hosts.map(|host| format!("{host}={scheme}://{host}:{port}")).collect();
        self.set_named("initial-cluster", &members.join(","));
    }

    /// Bitnami's scripts overwrite `ETCD_DATA_DIR`, unless the container bypasses them. So the data may be in either
    /// directory, and the variable may name one that cannot be written.
    fn choose_data_dir(&mut self, variable: Option<&str>, default: &str) -> Result<(), FlagError> {
        let is_other = |dir: &&str| *dir == self.text("data-dir") && Path::new(dir) != Path::new(default);
        let is_writable = |dir: &str| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok();
        match variable.filter(is_other).filter(|_| self.file.is_none()) {
            Some(dir) if has_member(dir) && has_member(default) => {
                let problem = "both have data: replace the variable by ETCD_CFG_DATA_DIR to choose";
                return Err(FlagError::Refused(format!("ETCD_DATA_DIR and {default} {problem}")));
            }
            Some(dir) if has_member(default) || !has_member(dir) && !is_writable(dir) => {
                self.warnings.push(format!("ETCD_DATA_DIR is ignored: the data is in {default}"));
            }
            _ if self.text("data-dir").is_empty() => {}
            _ => return Ok(()),
        }
        self.set_named("data-dir", default);
        Ok(())
    }
}

/// Replaces `NAME_FILE` and `ETCD_CFG_KEY` by the variables that they override, and drops empty variables.
fn translate(given: &[(String, String)], config: Option<&Path>) -> Result<Vec<(String, String)>, FlagError> {
    let is_read = |name: &str| {
        [ALLOW_NONE, FROM_SNAPSHOT].contains(&name) || FLAGS.iter().any(|flag| env_name(flag.name) == name)
    };
    let (mut plain, mut overrides) = (Vec::new(), Vec::new());
    for (name, value) in given.iter().filter(|(_, value)| !value.is_empty()) {
        let error = |reason: &str| FlagError::Refused(format!("{name}: {reason}"));
        if let Some(key) = name.strip_prefix("ETCD_CFG_") {
            if let Some(config) = config {
                return Err(error(&format!("move this setting into {}", config.display())));
            }
            let flag = file::flag_of_flat_key(&key.to_ascii_lowercase().replace('_', "-"));
            let flag = flag.ok_or_else(|| error("there is no such setting"))?;
            let unit = if flag.kind == Kind::Duration && value.parse::<u64>().is_ok() { "ns" } else { "" };
            overrides.push((env_name(flag.name), format!("{value}{unit}")));
        } else if let Some(stem) = name.strip_suffix("_FILE").filter(|it| is_read(it) && !is_read(name)) {
            let text = file::text(Path::new(value)).map_err(|cause| error(&cause.to_string()))?;
            overrides.push((stem.to_owned(), text.trim().to_owned()));
        } else {
            plain.push((name.clone(), value.clone()));
        }
    }
    plain.retain(|(name, _)| find(&overrides, name).is_none());
    Ok([overrides, plain].concat())
}

fn is_yes(value: Option<String>) -> bool {
    value.is_some_and(|value| ["yes", "true", "1"].iter().any(|yes| value.trim().eq_ignore_ascii_case(yes)))
}

/// A directory that cannot be read may have one.
fn has_member(data_dir: &str) -> bool {
    base::files::member(Path::new(data_dir)).try_exists().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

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
        assert_eq!(error.to_string(), "move --root-password-file into /dev/null");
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

    fn parse_bitnami(line: &str, variables: &str) -> Result<Flags, String> {
        let variables = variables.split_whitespace().chain(["GRAVEN_IMAGE=bitnami"]);
        let pairs = variables.map(|one| one.split_once('=').unwrap());
        let environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        match Flags::parse(line.split_whitespace().map(str::to_owned), environment) {
            Ok(Parsed::Run(flags)) => Ok(flags),
            Ok(Parsed::Help) => panic!("unexpected --help"),
            Err(error) => Err(error.to_string()),
        }
    }

    fn parse_open(line: &str, variables: &str) -> Result<Flags, String> {
        parse_bitnami(line, &format!("{variables} {ALLOW_NONE}=yes"))
    }

    #[test]
    fn a_member_needs_a_password_or_the_permission_to_have_none() {
        for (value, starts) in [("yes", true), ("TRUE", true), ("1", true), ("no", false), ("", false)] {
            let parsed = parse_bitnami("", &format!("ETCD_ROOT_PASSWORD= {ALLOW_NONE}={value}"));
            assert_eq!(parsed.is_ok(), starts, "{value}");
        }
        for variable in ["ETCD_ROOT_PASSWORD=p", "ETCD_ROOT_PASSWORD_FILE=f", "ETCD_USERS_FILE=f"] {
            parse_bitnami("", variable).unwrap();
        }
        assert!(parse_open("", "ETCD_ROOT_PASSWORD=p").unwrap().root_password.is_some());
    }

    #[test]
    fn every_form_of_a_setting_reaches_its_flag() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("name"), "\u{feff}read\r\n").unwrap();
        let from_file = format!("ETCD_NAME=plain ETCD_NAME_FILE={}/name", dir.path().display());
        for (line, variables, flag, expected) in [
            ("", "", "data-dir", DATA_DIR),
            ("", "", "listen-client-urls", "http://0.0.0.0:2379"),
            ("", "", "advertise-client-urls", "http://127.0.0.1:2379"),
            ("--data-dir=d", "ETCD_DATA_DIR=", "data-dir", "d"),
            ("--listen-client-urls=http://[::1]:1", "", "listen-client-urls", "http://[::1]:1"),
            ("--config-file=/dev/null", "", "listen-client-urls", "http://localhost:2379"),
            ("--config-file=/dev/null", "", "data-dir", DATA_DIR),
            ("", from_file.as_str(), "name", "read"),
            ("", "ETCD_WITNESS_PASSWORD_FILE=f", "witness-password-file", "f"),
            ("", "ETCD_NAME=plain ETCD_CFG_NAME=key", "name", "key"),
            ("", "ETCD_CFG_DATA_DIR=/nonexistent", "data-dir", "/nonexistent"),
            ("", "ETCD_CFG_CERT_FILE=c", "cert-file", "c"),
            ("", "ETCD_CFG_CLIENT_CERT_FILE=c", "cert-file", "c"),
            ("", "ETCD_CFG_CLIENT_CERT_AUTH=true", "client-cert-auth", "true"),
            ("", "ETCD_CFG_PEER_ALLOWED_CN=n", "peer-cert-allowed-cn", "n"),
            ("", "ETCD_CFG_GRPC_KEEPALIVE_TIMEOUT=5", "grpc-keepalive-timeout", "5ns"),
            ("", "ETCD_CFG_EXPERIMENTAL_MAX_LEARNERS=2", "max-learners", "2"),
        ] {
            assert_eq!(parse_open(line, variables).unwrap().text(flag), expected, "{line} {variables}");
        }
    }

    #[test]
    fn host_names_get_the_scheme_and_port_of_the_advertised_peer_url() {
        for (list, own_url, expected) in [
            ("a", "", "a=http://a:2380"),
            (
                "a,b.example;10.0.0.3,",
                "https://a:7",
                "a=https://a:7,b.example=https://b.example:7,10.0.0.3=https://10.0.0.3:7",
            ),
            ("a=http://b:1", "https://a:7", "a=http://b:1"),
            ("a=b", "https://a:7", "a=b"),
            ("http://a:7", "http://a:7", "http://a:7"),
        ] {
            let variables = format!("{INITIAL_CLUSTER}={list} ETCD_INITIAL_ADVERTISE_PEER_URLS={own_url}");
            assert_eq!(parse_open("", &variables).unwrap().text("initial-cluster"), expected);
        }
        assert_eq!(parse_open("--initial-cluster=a", "").unwrap().text("initial-cluster"), "a");
    }

    #[test]
    fn a_variable_that_does_not_work_is_named() {
        for (line, name) in [
            ("--data-dir=/nonexistent", FROM_SNAPSHOT),
            ("", "ETCD_NAME_FILE"),
            ("", "ETCD_CFG_CLIENT_ALLOWED_CN"),
            ("--config-file=/dev/null", "ETCD_CFG_NAME"),
        ] {
            assert!(parse_open(line, &format!("{name}=yes")).unwrap_err().starts_with(name), "{name}");
        }
        for name in ["BITNAMI_DEBUG", "ETCD_DISASTER_RECOVERY", "ETCD_ON_K8S_FILE", "ETCD_EXTRA_AUTH_FLAGS"] {
            for line in ["", "--config-file=/dev/null"] {
                let flags = parse_open(line, &format!("{name}=yes")).unwrap();
                assert!(format!("{:?}{:?}", flags.warnings, flags.notes).contains(name), "{line} {name}");
            }
        }
        let flags = parse_open("", "ETCD_EXTRA_AUTH_FLAGS=--user=root:planted").unwrap();
        assert!(!format!("{flags:?}").contains("planted"));
    }

    #[test]
    fn the_directory_with_the_data_is_chosen() {
        for (existing, expected) in [
            ("", Some("default")),
            ("named", Some("named")),
            ("named default/member", Some("default")),
            ("named/member default", Some("named")),
            ("named/member default/member", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name).display().to_string();
            existing.split_whitespace().for_each(|name| fs::create_dir_all(path(name)).unwrap());
            let mut flags = Flags::default();
            flags.set_named("data-dir", &path("named"));
            let chosen = flags.choose_data_dir(Some(&path("named")), &path("default"));
            assert_eq!(
                chosen.ok().map(|()| flags.text("data-dir").to_owned()),
                expected.map(path),
                "{existing}"
            );
            assert_eq!(flags.warnings.len(), usize::from(expected == Some("default")), "{existing}");
        }
    }
}
