//! The variables and defaults of Bitnami's etcd image, for the variant of the image that replaces it.

use std::path::Path;

use net::discovery::Location;

use super::command_line::{FlagError, Flags, env_name};
use super::environment::find;
use super::flag_table::{FLAGS, Kind};
use super::{file, urls};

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
        if allows_none { Ok(()) } else { self.require_authentication() }
    }

    /// In another image, the variable that forbids a member without authentication still does.
    pub(super) fn check_outside_of_bitnami(
        &mut self,
        environment: &[(String, String)],
    ) -> Result<(), FlagError> {
        let Some(value) = find(environment, ALLOW_NONE) else { return Ok(()) };
        self.warnings
            .push("Bitnami's defaults and /bitnami/etcd are used only by the image's bitnami tag".to_owned());
        if is_yes(Some(value.to_owned())) { Ok(()) } else { self.require_authentication() }
    }

    fn require_authentication(&self) -> Result<(), FlagError> {
        if self.root_password.is_none() && self.text("users-file").is_empty() {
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
    overrides.retain(|(_, value)| !value.is_empty());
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

    use super::super::Parsed;
    use super::*;

    fn parse(line: &str, variables: &str) -> Result<Flags, String> {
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
        parse(line, &format!("{variables} {ALLOW_NONE}=yes"))
    }

    #[test]
    fn a_member_needs_a_password_or_the_permission_to_have_none() {
        for (value, starts) in [("yes", true), ("TRUE", true), ("1", true), ("no", false), ("", false)] {
            let parsed = parse("", &format!("ETCD_ROOT_PASSWORD= {ALLOW_NONE}={value}"));
            assert_eq!(parsed.is_ok(), starts, "{value}");
        }
        for variable in ["ETCD_ROOT_PASSWORD=p", "ETCD_ROOT_PASSWORD_FILE=f", "ETCD_USERS_FILE=f"] {
            parse("", variable).unwrap();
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
            ("", "ETCD_CLIENT_CERT_AUTH=1 ETCD_CLIENT_CERT_AUTH_FILE=/dev/null", "client-cert-auth", "true"),
            ("", "ETCD_CFG_CLIENT_CRL_FILE=l", "client-crl-file", "l"),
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
