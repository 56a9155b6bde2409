//! The contents of a store, as the library and as a client of the server see them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use api::mvccpb::KeyValue;
use bytes::Bytes;
use graven::{LeaseId, Store, View};

#[derive(Debug, PartialEq)]
pub(super) struct Contents {
    /// All keys at each revision that is not compacted.
    pub(super) history: BTreeMap<i64, Vec<KeyValue>>,
    /// The TTL and the keys of each lease.
    pub(super) leases: BTreeMap<i64, (i64, Vec<Bytes>)>,
}

impl Contents {
    pub(super) fn of_store(store: &Store) -> Result<Contents> {
        let mut contents = Contents { history: BTreeMap::new(), leases: BTreeMap::new() };
        for revision in store.oldest_revision()?..=store.revision()? {
            contents.history.insert(revision, key_values(&store.view_at(revision)?)?);
        }
        for lease in store.leases()? {
            let keys = store.lease_keys(lease)?.into_iter().map(Bytes::from).collect();
            contents.leases.insert(lease.get(), (store.keep_alive(lease)?.as_secs().cast_signed(), keys));
        }
        Ok(contents)
    }

    pub(super) fn of_dir(dir: &Path) -> Result<Contents> {
        Contents::of_store(&Store::open(dir)?)
    }

    pub(super) async fn of_server(endpoint: &str) -> Result<Contents> {
        let state =
            cluster_tests::eventually("the state", async || tests::visible_state(endpoint).await).await?;
        let history = state.history.into_iter().map(|(revision, (keys, _hash))| (revision, keys)).collect();
        Ok(Contents { history, leases: state.leases })
    }
}

pub(crate) fn key_values(view: &View) -> Result<Vec<KeyValue>> {
    let key_value = |entry: graven::ViewEntry<'_>| KeyValue {
        key: Bytes::copy_from_slice(entry.key),
        value: Bytes::copy_from_slice(&entry.value),
        create_revision: entry.create_revision,
        mod_revision: entry.mod_revision,
        version: entry.version,
        lease: entry.lease.map_or(0, LeaseId::get),
    };
    Ok(view.range(..).map(|entry| entry.map(key_value)).collect::<Result<_, _>>()?)
}
