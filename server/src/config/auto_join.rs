//! The flags of `--auto-join`.

use std::path::{Path, PathBuf};

use super::{Config, ConfigError, Flags, InitialCluster, MemberSource, reject};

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
