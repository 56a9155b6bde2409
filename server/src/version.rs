//! The versions of this program and of its peers. `--version` prints etcd's four lines, which scripts parse, and one
//! of Graven's.

use std::path::Path;

pub(crate) use state::cluster::ETCD_VERSION;
use state::cluster::{EtcdRelease, GRAVEN_HEADER};

use crate::architectures::arch_name;

/// Whether the program was started through a link named `etcd`.
pub(crate) fn is_invoked_as_etcd() -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with("etcd"))
}

/// The text of `--version`.
pub fn version_text() -> String {
    let os = std::env::consts::OS;
    let arch = arch_name();
    let own =
        if is_invoked_as_etcd() { "" } else { concat!("Graven Version: ", env!("CARGO_PKG_VERSION"), "\n") };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: Not provided\nGo Version: none\nGo OS/Arch: {os}/{arch}\n{own}"
    )
}

/// Reads a response to `GET /version`. `None` for Graven, whichever version it reports.
pub(crate) fn etcd_release_of(response: &peers::Response) -> Option<EtcdRelease> {
    if response.header(GRAVEN_HEADER).is_some() {
        return None;
    }
    EtcdRelease::parse(&version_in(response, "etcdserver")?)
}

/// A field of the response to `GET /version`: `etcdserver` or `etcdcluster`.
pub(crate) fn version_in(response: &peers::Response, field: &str) -> Option<String> {
    Some(serde_json::from_slice::<serde_json::Value>(&response.body).ok()?[field].as_str()?.to_owned())
}
