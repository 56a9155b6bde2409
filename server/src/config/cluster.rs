//! The flags for peers, `--auto-join`, the witness, raft timing, membership changes, versions and corruption checks.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use features::witness::Credentials;
use state::cluster::ClusterOptions;

use super::bootstrap::Bootstrap;
use super::command_line::Flags;
use super::gates::{FeatureGate, is_on};
use super::urls::{self, Listener, Url};
use super::{Config, ConfigError, InitialCluster, MemberSource, reject};
use crate::version::ETCD_VERSION;

const MAX_ELECTION_MS: u64 = 50_000;

/// Peers rely on this minimum when they space their heartbeats.
const MIN_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Settings for this member's part in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Addresses to serve peers on.
    pub listeners: Vec<Listener>,
    /// The advertised peer URLs, sorted.
    pub peer_urls: Vec<String>,
    /// How a member without a log finds its peers.
    pub bootstrap: Bootstrap,
    /// The heartbeat interval, which is one raft tick.
    pub heartbeat: Duration,
    /// The election timeout.
    pub election: Duration,
    /// Entries kept in memory for slow followers.
    pub catch_up_entries: u64,
    /// Whether the first election comes sooner than later ones.
    pub advance_first_election: bool,
    /// The read timeout of peer connections.
    pub read_timeout: Duration,
    /// The write timeout of peer connections.
    pub write_timeout: Duration,
    /// Whether a peer's certificate must be valid for the member that it claims to be.
    pub bind_ids: bool,
    /// Whether to compare hashes with the peers before serving clients.
    pub initial_corrupt_check: bool,
    /// The source address of connections to peers.
    pub local_address: Option<IpAddr>,
    /// Whether to remove all other members (`--force-new-cluster`).
    pub force_new: bool,
    /// Whether to join etcd members of releases that apply some entries differently.
    pub allow_outdated_etcd: bool,
    /// Whether the reported version was set explicitly. It then overrides the one from a takeover.
    pub has_reported_version: bool,
    pub(crate) auto_join: AutoJoinFlags,
}

impl Cluster {
    pub(super) fn from_flags(flags: &Flags, gates: &[FeatureGate]) -> Result<Cluster, ConfigError> {
        let listeners = urls::listeners(flags, "listen-peer-urls")?;
        let advertised = urls::of_flag(flags, "initial-advertise-peer-urls")?;
        if let Some(url) = advertised.iter().find(|url| !url.is_dialable()) {
            return reject(format!(
                "--initial-advertise-peer-urls {:?} must be \"host:port\" (unexpected empty host ({}))",
                flags.text("initial-advertise-peer-urls"),
                url.text
            ));
        }
        let mut routable =
            advertised.iter().filter_map(Url::ip).filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
        let local_address = routable.next().filter(|_| is_on(gates, "SetMemberLocalAddr"));
        let peer_urls: Vec<_> = advertised.into_iter().map(|url| url.text).collect();
        let bootstrap = Bootstrap::from_flags(flags, &peer_urls)?;
        let (heartbeat, election) = timing(flags)?;
        Ok(Cluster {
            listeners,
            peer_urls,
            bootstrap,
            heartbeat,
            election,
            catch_up_entries: flags.uint("snapshot-catchup-entries"),
            advance_first_election: flags.bool("initial-election-tick-advance"),
            read_timeout: flags.duration("raft-read-timeout").max(MIN_PEER_TIMEOUT),
            write_timeout: flags.duration("raft-write-timeout").max(MIN_PEER_TIMEOUT),
            bind_ids: flags.bool("peer-cert-bind-member"),
            initial_corrupt_check: is_on(gates, "InitialCorruptCheck"),
            local_address,
            force_new: flags.bool("force-new-cluster"),
            allow_outdated_etcd: flags.bool("allow-outdated-etcd"),
            has_reported_version: flags.is_given("reported-version"),
            auto_join: AutoJoinFlags::from_flags(flags),
        })
    }

    /// The timeout of a request that needs the other members.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }
}

fn timing(flags: &Flags) -> Result<(Duration, Duration), ConfigError> {
    let (heartbeat, election) = (flags.uint("heartbeat-interval"), flags.uint("election-timeout"));
    if heartbeat == 0 {
        return reject("--heartbeat-interval must be >0 (set to 0ms)");
    }
    if election == 0 {
        return reject("--election-timeout must be >0 (set to 0ms)");
    }
    if election < heartbeat.saturating_mul(5) {
        return reject(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > MAX_ELECTION_MS {
        return reject(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_MS}ms"
        ));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

/// The flags with a member's credentials for its witness. The witness's URL is stored in the cluster.
pub(super) fn witness_credentials(flags: &Flags) -> Result<Credentials, ConfigError> {
    let credentials = Credentials {
        cacert: flags.path("witness-cacert"),
        cert: flags.path("witness-cert"),
        key: flags.path("witness-key"),
        user: flags.nonempty_text("witness-user").map(str::to_owned),
        password: flags.nonempty_text("witness-password").map(str::to_owned),
        password_file: flags.path("witness-password-file"),
    };
    credentials.validate().or_else(|problem| reject(problem.to_string()))?;
    Ok(credentials)
}

const CONFIG_MAP: &str = "configmap:";

/// The flags as given. They are validated when the member starts, against the whole configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AutoJoinFlags {
    is_on: bool,
    founding_record: Option<String>,
    stateful_set: Option<String>,
}

/// Settings for a member that joins its cluster by itself.
#[derive(Clone, Debug)]
pub(crate) struct AutoJoinSettings {
    /// All members that the cluster may have, in the order of `--initial-cluster`.
    pub(crate) listed: InitialCluster,
    /// The position of this member in `listed`.
    pub(crate) position: usize,
    pub(crate) founding_record: Option<FoundingRecordLocation>,
    /// The StatefulSet whose replicas say how many of `listed` are wanted.
    pub(crate) stateful_set: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum FoundingRecordLocation {
    File(PathBuf),
    ConfigMap(String),
}

impl AutoJoinFlags {
    pub(crate) fn from_flags(flags: &Flags) -> AutoJoinFlags {
        AutoJoinFlags {
            is_on: flags.bool("auto-join"),
            founding_record: flags.nonempty_text("founding-record").map(str::to_owned),
            stateful_set: flags.nonempty_text("statefulset").map(str::to_owned),
        }
    }

    /// `None` without `--auto-join`.
    pub(crate) fn validate(&self, config: &Config) -> Result<Option<AutoJoinSettings>, ConfigError> {
        if !self.is_on {
            return match self.founding_record.as_ref().or(self.stateful_set.as_ref()) {
                Some(_) => reject("--founding-record and --statefulset need --auto-join"),
                None => Ok(None),
            };
        }
        let conflicts = [
            (config.cluster.force_new, "--force-new-cluster"),
            (config.storage.wal_dir.is_some(), "--wal-dir"),
            (config.peer_tls.made.is_some(), "--peer-auto-tls"),
            (config.client_tls.made.is_some(), "--auto-tls"),
        ];
        if let Some((_, flag)) = conflicts.into_iter().find(|(is_set, _)| *is_set) {
            return reject(format!("--auto-join cannot be used with {flag}"));
        }
        let MemberSource::Listed(listed) = &config.cluster.bootstrap.source else {
            return reject("--auto-join needs --initial-cluster, and cannot be used with discovery");
        };
        let listed = listed.clone()?;
        if listed.has_duplicate_url() {
            return reject(format!("--initial-cluster {listed} has duplicate url"));
        }
        let position = listed
            .0
            .iter()
            .position(|one| one.name == config.name && one.peer_urls == config.cluster.peer_urls);
        let Some(position) = position else {
            return reject(format!(
                "--auto-join: --initial-cluster must list {:?} with the URLs of --initial-advertise-peer-urls, {}",
                config.name,
                config.cluster.peer_urls.join(",")
            ));
        };
        let location = |text: &str| match text.strip_prefix(CONFIG_MAP) {
            Some(name) => object_name("founding-record", name).map(FoundingRecordLocation::ConfigMap),
            None => Ok(FoundingRecordLocation::File(Path::new(text).to_owned())),
        };
        Ok(Some(AutoJoinSettings {
            listed,
            position,
            founding_record: self.founding_record.as_deref().map(location).transpose()?,
            stateful_set: self
                .stateful_set
                .as_deref()
                .map(|name| object_name("statefulset", name))
                .transpose()?,
        }))
    }
}

/// The name becomes part of a URL.
fn object_name(flag: &str, name: &str) -> Result<String, ConfigError> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    match name.starts_with(is_plain) && name.chars().all(|c| is_plain(c) || "-.".contains(c)) {
        true => Ok(name.to_owned()),
        false => reject(format!("--{flag}: {name:?} is not the name of a Kubernetes object")),
    }
}

/// The etcd releases that a member can report, each with its full version. Clients such as Kubernetes disable features
/// for early patch versions.
const RELEASES: [(&str, &str); 3] = [("3.5", "3.5.36"), ("3.6", "3.6.17"), ("3.7", ETCD_VERSION)];

pub(super) fn membership(
    flags: &Flags,
    gates: &[FeatureGate],
    election: Duration,
) -> Result<ClusterOptions, ConfigError> {
    Ok(ClusterOptions {
        strict_reconfig_check: flags.bool("strict-reconfig-check"),
        max_learners: usize::try_from(flags.int("max-learners")).unwrap_or(0),
        auto_promote: flags.bool("learner-auto-promote")
            || (flags.bool("auto-join") && !flags.bool("replica")),
        version: reported_version(flags.text("reported-version"))?,
        election,
        downgrade_check: flags.duration("downgrade-check-time"),
        corrupt_check: flags.duration("corrupt-check-time"),
        compact_hash_check: match is_on(gates, "CompactHashCheck") {
            true => flags.duration("compact-hash-check-time"),
            false => Duration::ZERO,
        },
        lease_checkpoint_gate: is_on(gates, "LeaseCheckpoint"),
    })
}

pub(super) fn is_replica(flags: &Flags) -> Result<bool, ConfigError> {
    let given =
        |names: &[&'static str]| names.iter().copied().find(|name| flags.nonempty_text(name).is_some());
    let conflicts = [
        (Some("learner-auto-promote").filter(|name| flags.bool(name)), "a replica never promotes itself"),
        (given(&["founding-record", "statefulset"]), "a replica neither founds nor shrinks a cluster"),
        (
            given(&["witness-cacert", "witness-cert", "witness-user"]),
            "a cluster with a witness has only two voters",
        ),
    ];
    match conflicts.into_iter().find(|(flag, _)| flag.is_some() && flags.bool("replica")) {
        Some((Some(flag), reason)) => reject(format!("--replica cannot be combined with --{flag}: {reason}")),
        _ => Ok(flags.bool("replica")),
    }
}

pub(crate) fn reported_version(text: &str) -> Result<String, ConfigError> {
    let version = RELEASES.iter().find_map(|(release, full)| match text.strip_prefix(release)? {
        "" => Some((*full).to_owned()),
        patch => Some(format!("{release}.{}", patch.strip_prefix('.')?.parse::<u16>().ok()?)),
    });
    match version {
        Some(version) => Ok(version),
        None => reject(format!(
            "--reported-version must be 3.5, 3.6 or 3.7, with or without a patch (set to {text:?})"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Parsed};

    fn flags(line: &str, password: &str) -> Flags {
        let environment = [("ETCD_WITNESS_PASSWORD".to_owned(), password.to_owned())];
        match Flags::parse(line.split_whitespace().map(str::to_owned), environment) {
            Ok(Parsed::Run(flags)) => flags,
            _ => panic!("{line}"),
        }
    }

    #[test]
    fn the_password_for_the_witness_is_never_shown() {
        let flags = flags("--witness-user site", "planted");
        let config = Config::from_flags(&flags).unwrap();
        assert_eq!(config.witness.password.as_deref(), Some("planted"));
        assert!(!format!("{config:?}{:?}", flags.changed_settings()).contains("planted"));
    }

    #[test]
    fn credentials_that_do_not_fit_together_are_rejected() {
        for (line, password, reason) in [
            ("--witness-cert c", "", "must both be set"),
            ("--witness-user site", "", "needs --witness-password-file"),
            ("--witness-user site:planted", "", "takes only a name"),
            ("--witness-user site --witness-password-file f", "planted", "cannot both be set"),
            ("", "planted", "needs --witness-user"),
        ] {
            let error = witness_credentials(&flags(line, password)).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("planted"), "{line}: {error}");
        }
    }

    #[test]
    fn a_replica_changes_no_membership_by_itself() {
        let config = |flag: &str| match Flags::parse(["--replica", flag].map(str::to_owned), []) {
            Ok(Parsed::Run(flags)) => Config::from_flags(&flags),
            _ => panic!("{flag}"),
        };
        assert!(!config("--auto-join").unwrap().membership.auto_promote);
        for flag in ["--learner-auto-promote", "--founding-record", "--statefulset", "--witness-user"] {
            let error = config(&format!("{flag}=true")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("--replica cannot be combined with {flag}: ")), "{error}");
        }
    }

    #[test]
    fn a_version_is_one_of_three_releases() {
        assert_eq!(
            ["3.5", "3.6.2", "3.7"].map(|text| reported_version(text).unwrap()),
            ["3.5.36", "3.6.2", "3.7.1"]
        );
        for bad in ["", "3", "3.4", "3.8.0", "3.55", "3.6.", "3.6.x", "3.6.1.1"] {
            assert!(reported_version(bad).is_err(), "{bad}");
        }
    }
}
