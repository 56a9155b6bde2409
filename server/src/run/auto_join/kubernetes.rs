//! The three requests that a member sends to the API server of the Kubernetes cluster that runs its pod.

use std::env;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use peers::{Client, DialOptions, Request};
use serde_json::{Value, json};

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
