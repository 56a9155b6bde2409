//! Condenses the load of many prefixes into what the rules need.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use server_base::admin_api::gravenpb::LoadFacts;

/// A response of this size is a list rather than a single value.
const LARGE_RESPONSE_BYTES: u64 = 100_000;
/// The prefix of a load covers at least this share of its bytes.
const COVERED_PERCENT: u64 = 80;

/// In the client of a load, this precedes the writer that Kubernetes has recorded in `managedFields`.
pub const FIELD_MANAGER: &str = " for field manager ";

/// One load for each client's writes, and one for its large reads, largest first. Loads without a client stay apart.
pub fn summarize_loads<'a>(loads: impl IntoIterator<Item = &'a LoadFacts>) -> Vec<LoadFacts> {
    let mut groups = BTreeMap::<_, Vec<LoadFacts>>::new();
    for (at, load) in loads.into_iter().enumerate() {
        let client = (load.client.split(FIELD_MANAGER).next(), load.client.is_empty().then_some(at));
        if load.write_bytes > 0 {
            let writes = LoadFacts { reads: 0, read_bytes: 0, ..load.clone() };
            groups.entry((client, "writes")).or_default().push(writes);
        }
        if has_large_reads(load) {
            let reads = LoadFacts { writes: 0, write_bytes: 0, ..load.clone() };
            groups.entry((client, "reads")).or_default().push(reads);
        }
    }
    let mut sums: Vec<_> = groups.into_values().map(sum).collect();
    sums.sort_by_key(|load| Reverse(bytes(load)));
    sums
}

/// Whether the responses are lists rather than single values.
pub fn has_large_reads(load: &LoadFacts) -> bool {
    load.read_bytes / load.reads.max(1) >= LARGE_RESPONSE_BYTES
}

fn bytes(load: &LoadFacts) -> u64 {
    load.read_bytes.saturating_add(load.write_bytes)
}

/// `loads` is not empty.
fn sum(mut loads: Vec<LoadFacts>) -> LoadFacts {
    loads.sort_by_key(|load| Reverse(bytes(load)));
    let covered = loads.iter().map(bytes).fold(0, u64::saturating_add) / 100 * COVERED_PERCENT;
    let mut sum = loads[0].clone();
    for load in &loads[1..] {
        // A prefix without a separator at its end may be one key.
        let rest = load.prefix.strip_prefix(&sum.prefix[..]);
        let is_included = rest.is_some_and(|rest| rest.is_empty() || sum.prefix.ends_with(b"/"));
        if bytes(&sum) < covered && !is_included {
            let common = sum.prefix.iter().zip(&load.prefix).take_while(|(own, other)| own == other).count();
            let last_separator = sum.prefix[..common].iter().rposition(|byte| *byte == b'/');
            sum.prefix.truncate(last_separator.map_or(common, |at| at + 1));
        }
        sum.reads = sum.reads.saturating_add(load.reads);
        sum.read_bytes = sum.read_bytes.saturating_add(load.read_bytes);
        sum.writes = sum.writes.saturating_add(load.writes);
        sum.write_bytes = sum.write_bytes.saturating_add(load.write_bytes);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(client: &str, prefix: &'static str, write_bytes: u64) -> LoadFacts {
        LoadFacts { client: client.into(), prefix: prefix.into(), write_bytes, ..LoadFacts::default() }
    }

    #[test]
    fn a_client_gets_the_prefix_of_most_of_its_bytes() {
        let loads = [
            writer("a", "/leases/", 500),
            writer("a", "/events/ns1/", 3000),
            writer("b", "/pods/", 4000),
            writer("a", "/events/ns2/", 3000),
        ];
        assert_eq!(summarize_loads(&loads), [writer("a", "/events/", 6500), writer("b", "/pods/", 4000)]);
    }

    #[test]
    fn a_key_does_not_stand_for_longer_names() {
        let loads = vec![writer("c", "/ci/cache", 5000), writer("c", "/ci/cache-a", 4000)];
        assert_eq!(sum(loads).prefix, "/ci/");
    }
}
