//! The founding record: empty until a cluster is founded, and then that cluster's id. A member never creates or empties
//! it.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt};

use anyhow::{Context as _, Result, bail, ensure};
use peers::{Client, DialOptions, Request};
use serde_json::{Value, json};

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

// The three requests that a member sends to the API server of the Kubernetes cluster that runs its pod.

/// Where the kubelet mounts the credentials of the pod's service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Kubernetes {
    client: Client,
    url: String,
    namespace: String,
}

/// One key of a ConfigMap.
pub(super) struct ConfigMapEntry {
    /// Empty if the key is missing.
    pub(super) value: String,
    pub(super) resource_version: String,
}

impl Kubernetes {
    pub(super) fn of_pod() -> Result<Kubernetes> {
        let variable =
            |name| env::var(name).with_context(|| format!("this is not a Kubernetes pod: {name} is not set"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let namespace = credential("namespace")?;
        let authorities = Some(Path::new(SERVICE_ACCOUNT).join("ca.crt"));
        let client = Client::start(DialOptions { authorities, ..DialOptions::default() })?;
        Ok(Kubernetes { client, url: format!("https://{host}:{port}"), namespace })
    }

    pub(super) async fn replicas(&self, stateful_set: &str) -> Result<usize> {
        let path = format!("/apis/apps/v1/namespaces/{}/statefulsets/{stateful_set}/scale", self.namespace);
        let scale = self.send(Request::get(path)).await;
        let scale = scale.with_context(|| format!("cannot read the StatefulSet {stateful_set}"))?;
        // The API server omits a zero.
        Ok(usize::try_from(scale["spec"]["replicas"].as_u64().unwrap_or(0))?)
    }

    pub(super) async fn entry(&self, config_map: &str, key: &str) -> Result<ConfigMapEntry> {
        let map = self.send(Request::get(self.config_map_path(config_map))).await?;
        let version = map["metadata"]["resourceVersion"].as_str().filter(|version| !version.is_empty());
        Ok(ConfigMapEntry {
            value: map["data"][key].as_str().unwrap_or_default().to_owned(),
            resource_version: version.context("the response has no resource version")?.to_owned(),
        })
    }

    /// Fails unless the ConfigMap still has the entry's resource version.
    pub(super) async fn set_entry(&self, config_map: &str, key: &str, entry: ConfigMapEntry) -> Result<()> {
        let patch = json!({ "metadata": { "resourceVersion": entry.resource_version }, "data": { key: entry.value } });
        let request = Request::patch(format!("{}?fieldManager=graven", self.config_map_path(config_map)))
            .header("Content-Type", "application/merge-patch+json");
        self.send(request.body(patch.to_string())).await.map(drop)
    }

    fn config_map_path(&self, name: &str) -> String {
        format!("/api/v1/namespaces/{}/configmaps/{name}", self.namespace)
    }

    async fn send(&self, request: Request) -> Result<Value> {
        // The kubelet replaces the token before it expires.
        let request = request.header("Authorization", &format!("Bearer {}", credential("token")?));
        let response = self.client.request(&self.url, request, TIMEOUT).await?;
        let body = serde_json::from_slice::<Value>(&response.body);
        if response.status != 200 {
            let body = body.unwrap_or_default();
            bail!("status {}: {}", response.status, body["message"].as_str().unwrap_or_default());
        }
        body.context("the response is not JSON")
    }
}

fn credential(name: &str) -> Result<String> {
    let path = Path::new(SERVICE_ACCOUNT).join(name);
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim().to_owned())
}
