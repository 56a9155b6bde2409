//! Names the program behind a load of writes under Kubernetes, where the client is always the API server.

use engine::{ChangeKind, View};
use server_base::admin_api::gravenpb::LoadFacts;

/// Only recent changes are read, which are in memory.
const RECENT_CHANGES: usize = 200;
const MIN_WRITE_BYTES_PER_SECOND: u64 = 10_000;
/// Kubernetes' own limit.
const MAX_NAME_BYTES: usize = 128;

/// Adds the writer in `managedFields` to the client of the largest load of writes. `loads` are sorted.
pub(super) fn with_field_manager(mut loads: Vec<LoadFacts>, view: &View) -> Vec<LoadFacts> {
    if let Some(load) = loads.iter_mut().find(|load| load.write_bytes >= MIN_WRITE_BYTES_PER_SECOND)
        && let Some(name) = last_manager(view, &load.prefix)
    {
        load.client += &format!("{}{name}", features::diagnosis::FIELD_MANAGER);
    }
    loads
}

/// Of the largest object below `prefix` that has just been written, in quotes.
fn last_manager(view: &View, prefix: &[u8]) -> Option<String> {
    let mut changes =
        view.changes((view.revision() + 1 - RECENT_CHANGES as i64).max(view.compact_revision()));
    let changes = std::iter::from_fn(|| changes.try_next().ok()?).take(RECENT_CHANGES);
    let puts = changes.filter(|change| change.kind == ChangeKind::Put && change.key.starts_with(prefix));
    let largest =
        puts.filter_map(|put| view.get(put.key, 0).ok()?).max_by_key(|item| item.value_len().ok())?;
    let object = server_base::kubernetes::decode(largest.value().ok()?).ok()?;
    object
        .last_manager()
        .filter(|name| name.len() <= MAX_NAME_BYTES)
        .map(|name| base::text::quote(name.as_bytes()))
}
