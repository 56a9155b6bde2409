//! The founding record: empty until a cluster is founded, and then that cluster's id. A member never creates or empties
//! it.

use std::fmt;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::kubernetes::{ConfigMapEntry, Kubernetes};

const KEY: &str = "clusterID";

pub(super) enum FoundingRecord {
    File(PathBuf),
    ConfigMap(Kubernetes, String),
}

impl FoundingRecord {
    /// Returns the contents, which are empty if the record is unused.
    pub(super) async fn read(&self) -> Result<String> {
        let read = match self {
            FoundingRecord::File(path) => fs::read_to_string(path).map_err(anyhow::Error::from),
            FoundingRecord::ConfigMap(api, name) => api.entry(name, KEY).await.map(|entry| entry.value),
        };
        Ok(read.with_context(|| format!("cannot read {self}"))?.trim().to_owned())
    }

    /// Succeeds if the record durably has this id afterward. Of two different ids, at most one ever succeeds.
    pub(super) async fn claim(&self, cluster_id: u64) -> Result<()> {
        let id = format!("{cluster_id:x}");
        let holder = match self {
            FoundingRecord::File(path) => claim_file(path, &id),
            FoundingRecord::ConfigMap(api, name) => claim_config_map(api, name, &id).await,
        };
        let holder = holder.with_context(|| format!("cannot write {self}"))?;
        ensure!(holder == id, self.used_by(&holder));
        Ok(())
    }

    pub(super) async fn fill_if_empty(&self, cluster_id: u64) -> Result<()> {
        // Only the founder's machine needs the file.
        let is_absent = matches!(self, FoundingRecord::File(path) if !path.exists());
        if !is_absent && self.read().await?.is_empty() {
            self.claim(cluster_id).await?;
        }
        Ok(())
    }

    pub(super) fn used_by(&self, holder: &str) -> String {
        format!(
            "{self} says that cluster {holder} was founded before: start its members, restore a backup, or empty the \
             record to give up that cluster's data"
        )
    }
}

impl fmt::Display for FoundingRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FoundingRecord::File(path) => write!(f, "the founding record {}", path.display()),
            FoundingRecord::ConfigMap(_, name) => write!(f, "the founding record in the ConfigMap {name}"),
        }
    }
}

/// Returns the id in the record afterward.
fn claim_file(path: &Path, id: &str) -> Result<String> {
    let mut file = File::options().read(true).append(true).open(path)?;
    file.try_lock()?;
    let mut holder = String::new();
    file.read_to_string(&mut holder)?;
    if holder.trim().is_empty() {
        holder = format!("{id}\n");
        file.write_all(holder.as_bytes())?;
    }
    // Also if the id was there: a killed process may have written it without a sync.
    file.sync_all()?;
    Ok(holder.trim().to_owned())
}

/// Returns the id in the record afterward.
async fn claim_config_map(api: &Kubernetes, name: &str, id: &str) -> Result<String> {
    let entry = api.entry(name, KEY).await?;
    if !entry.value.trim().is_empty() {
        return Ok(entry.value.trim().to_owned());
    }
    api.set_entry(name, KEY, ConfigMapEntry { value: id.to_owned(), ..entry }).await?;
    Ok(id.to_owned())
}
