//! Compares a view with the model. Every difference is an `Err`, and `canaries` proves that the checks can fail.

use std::borrow::Cow;

use engine::{
    ChangeKind, Contents, End, HashProgress, Head, KeyRange, KeyValues, Range, Revision, SortedLeaseKeys,
    View,
};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::check;
use super::inputs::MAX_SHORT_KEY_BYTES;
use super::naive::{Model, Record};

pub(crate) type Check = Result<(), String>;

/// `Err` unless both sides are equal.
macro_rules! agree {
    ($actual:expr, $expected:expr, $($context:tt)+) => {{
        let actual = $actual;
        let expected = $expected;
        if actual != expected {
            let texts = [format!("{actual:?}"), format!("{expected:?}")];
            return Err(check::difference(&format!($($context)+), texts));
        }
    }};
}
pub(crate) use agree;

/// Shortens two long texts to the part where they differ.
pub(crate) fn difference(context: &str, texts: [String; 2]) -> String {
    let same = texts[0].bytes().zip(texts[1].bytes()).take_while(|(one, other)| one == other).count();
    let [actual, expected] = texts.map(|text| {
        let around = same.saturating_sub(200).min(text.len())..(same + 200).min(text.len());
        String::from_utf8_lossy(&text.as_bytes()[around]).into_owned()
    });
    format!("{context}: the store has {actual}, the model has {expected}")
}

/// The compared state of a key: key, head and stored record.
type Seen<'a> = (Vec<u8>, Head, &'a [u8]);

fn expected(record: &Record) -> Seen<'_> {
    let head = Head {
        create: record.create,
        modified: record.main,
        sub: record.sub,
        version: record.version,
        lease: record.lease,
    };
    (record.key.clone(), head, &record.stored)
}

pub(crate) fn seen<'v>(contents: &Contents<'v>, range: &KeyRange, at: i64) -> Result<Vec<Seen<'v>>, String> {
    items(contents.range(range, at))
}

type KeyHeadValue<'a> = (&'a [u8], Head, Cow<'a, [u8]>);

fn key_values(found: KeyValues<'_>) -> Result<Vec<KeyHeadValue<'_>>, String> {
    let found = found.map(|found| found.map(|found| (found.key, found.head, found.value)));
    found.collect::<Result<_, _>>().map_err(|error| error.to_string())
}

fn items(mut keys: Range<'_>) -> Result<Vec<Seen<'_>>, String> {
    let mut all = Vec::new();
    while let Some(item) = keys.try_next().map_err(|error| error.to_string())? {
        let record = item.record().map_err(|error| error.to_string())?;
        all.push((item.key.to_vec(), item.head, record));
    }
    Ok(all)
}

/// Checks all reads at one revision, for one random range and one random key.
pub(crate) fn check_reads(
    contents: &Contents<'_>,
    model: &Model,
    at: i64,
    keys: &[Vec<u8>],
    rng: &mut ChaCha8Rng,
) -> Check {
    let effective = contents.check(at).map_err(|error| format!("{at} is readable: {error}"))?;
    let range = random_range(keys, rng);
    let records = model.range(&range, effective);
    let mut values: Vec<_> =
        records.iter().map(|record| (&record.key[..], expected(record).1, record.value[..].into())).collect();
    let expected: Vec<_> = records.into_iter().map(expected).collect();
    agree!(seen(contents, &range, at)?, &expected[..], "range {range:?} at {at}");
    agree!(key_values(contents.range(&range, at).key_values())?, &values[..], "values of {range:?} at {at}");
    let mut measured = contents.range(&range, at);
    let mut lengths = Vec::new();
    while let Some(length) = measured.try_next_len().map_err(|error| error.to_string())? {
        lengths.push(length);
    }
    let of_records: Vec<_> = expected.iter().map(|(_, head, record)| (*head, record.len())).collect();
    agree!(lengths, of_records, "lengths of {range:?} at {at}");
    let mut descending = items(contents.range(&range, at).descending())?;
    descending.reverse();
    agree!(descending, &expected[..], "descending {range:?} at {at}");
    values.reverse();
    let reversed = contents.range(&range, at).descending().key_values();
    agree!(key_values(reversed)?, values, "descending values of {range:?} at {at}");
    let count = contents.count(&range, at).map_err(|error| error.to_string())?;
    agree!(count, expected.len() as u64, "count of {range:?} at {at}");
    if let Some((last, _, _)) = expected.first() {
        let mut start = last.clone();
        start.push(0);
        let rest = KeyRange { start: start.into(), end: range.end.clone() };
        if range.end != End::Single {
            agree!(seen(contents, &rest, at)?, &expected[1..], "rest of {range:?} at {at}");
        }
    }
    let key = &keys[rng.random_range(0..keys.len())];
    let item = contents.get(key, at).map_err(|error| error.to_string())?;
    let found = match &item {
        Some(item) => Some((item.head, item.value().map_err(|error| error.to_string())?)),
        None => None,
    };
    let borrowed = contents.get_key_value(key, at).map_err(|error| error.to_string())?;
    agree!(
        borrowed.as_ref().map(|found| (found.key, (found.head, &*found.value))),
        found.map(|found| (&key[..], found)),
        "key and value of {} at {at}",
        key.escape_ascii()
    );
    let record = model.get(key, effective);
    agree!(
        found,
        record.map(|record| (self::expected(record).1, &record.value[..])),
        "get {} at {at}",
        key.escape_ascii()
    );
    Ok(())
}

fn hash_in_two_parts(view: &View, at: i64) -> Result<HashProgress, engine::Error> {
    let mut walk = view.contents().hash_begin_changes(at)?;
    let HashProgress::Done(changes) = view.hash_slice(&mut walk, usize::MAX)? else {
        return Ok(HashProgress::More);
    };
    view.hash_slice(&mut view.contents().hash_begin_before_changes(changes, walk.hashed_bytes())?, usize::MAX)
}

/// Checks hashes, history and leases of a published view.
pub(crate) fn check_view(view: &View, model: &Model, rng: &mut ChaCha8Rng) -> Check {
    let revision = view.revision();
    let compact = view.compact_revision();
    let at = rng.random_range(compact.max(1)..=revision);
    let hash = view.hash_kv(at).map_err(|error| error.to_string())?;
    agree!(hash.hash, model.hash_kv(at, compact), "hash at {at}, compacted at {compact}");
    let hash = view.hash_at_compaction(at).map_err(|error| error.to_string())?;
    let expected = model.hash_at_compaction(at, compact);
    agree!(hash.hash, expected, "hash of a compaction at {at} after one at {compact}");
    if at > compact && view.count(&KeyRange::all(), at).map_err(|error| error.to_string())? > 0 {
        let parts = hash_in_two_parts(view, at).map_err(|error| error.to_string())?;
        agree!(parts, HashProgress::Done(hash), "hash in two parts at {at} after a compaction at {compact}");
    }

    check_many_keys(view, model, at)?;
    check_changes(view, model)?;
    check_previous_values(view, model)?;
    check_swept_records(view, model)?;
    check_export(view, model)?;
    check_leases(view, model)
}

fn check_many_keys(view: &View, model: &Model, at: i64) -> Check {
    let contents = view.contents().verifying_again();
    let keys = Vec::from_iter(model.records.iter().rev().step_by(3).take(20).map(|record| &record.key[..]));
    let found = contents.get_many(&keys, at).map_err(|error| error.to_string())?;
    let values = Vec::from_iter(found.iter().map(|found| found.as_ref().map(|found| &*found.value)));
    let expected = Vec::from_iter(keys.iter().map(|key| model.get(key, at).map(|record| &record.value[..])));
    agree!(values, expected, "values of many keys at {at}");

    let all = KeyRange::all();
    let count = model.range(&all, view.revision()).len();
    let at_most = contents.count_at_most(&all).map_err(|error| error.to_string())?;
    agree!(at_most.min(count as u64), count as u64, "upper bound of the count");
    let sizes = contents.range_sizes(&all).map_err(|error| error.to_string())?;
    agree!(sizes.keys, count as i64, "keys in the sizes of the range");
    Ok(())
}

fn check_previous_values(view: &View, model: &Model) -> Check {
    let mut changes = view.changes(view.compact_revision() + 1);
    while let Some(change) = changes.try_next().map_err(|error| error.to_string())? {
        let Revision { main, sub } = change.revision;
        agree!(
            changes.previous_value_len(&change).map_err(|error| error.to_string())?,
            model.previous(change.key, (main, sub)).map(|record| record.value.len()),
            "length of the value before the record {main}.{sub}"
        );
    }
    Ok(())
}

/// A finished compaction leaves only the older records that the base refers to: those of large values and of long keys.
fn check_swept_records(view: &View, model: &Model) -> Check {
    let compact = view.compact_revision();
    if !view.is_compacted() || model.direct_loads.contains(&compact) {
        return Ok(());
    }
    let (mut changes, mut buffer) = (view.changes(0), Vec::new());
    while let Some(change) = changes.try_next().map_err(|error| error.to_string())?
        && change.revision.main < compact
    {
        let record =
            view.contents().read_record(change.record, &mut buffer).map_err(|error| error.to_string())?;
        if record.len() < 30_000 && change.key.len() <= MAX_SHORT_KEY_BYTES {
            return Err(format!("the record {:?} has outlived the compaction at {compact}", change.revision));
        }
    }
    Ok(())
}

fn check_changes(view: &View, model: &Model) -> Check {
    let (revision, compact) = (view.revision(), view.compact_revision());
    let from = view.contents().oldest_change();
    agree!(from, model.oldest_change(compact), "oldest change");
    if model.direct_loads.contains(&compact) {
        agree!(
            view.changes(compact).try_next().is_err(),
            true,
            "failure to read the changes of a direct load"
        );
    }
    let mut stored = Vec::new();
    for change in view.changes(from) {
        let change = change.map_err(|error| error.to_string())?;
        stored.push((change.revision.main, change.revision.sub, change.kind, Cow::Borrowed(change.record)));
    }
    let expected: Vec<_> = model
        .records
        .iter()
        .filter(|record| (from..=revision).contains(&record.main))
        .map(|record| (record.main, record.sub, record.kind, record.event()))
        .collect();
    agree!(stored, expected, "records from {from} on, compacted at {compact}");
    Ok(())
}

fn check_export(view: &View, model: &Model) -> Check {
    let oldest_change = model.oldest_change(view.compact_revision());
    let is_stored = |kept: &&Record| kept.kind == ChangeKind::Put || kept.main >= oldest_change;
    let mut kept = model.kept(view.compact_revision(), view.revision()).into_iter().filter(is_stored);
    let mut records = view.export_records().map_err(|error| error.to_string())?;
    while let Some(record) = records.try_next().map_err(|error| error.to_string())? {
        let Revision { main, sub } = record.revision;
        let Some(expected) = kept.next().filter(|kept| (kept.main, kept.sub) == (main, sub)) else {
            return Err(format!("the export has the record {main}.{sub}, which is not the next kept one"));
        };
        let is_tombstone = expected.kind == ChangeKind::Delete;
        agree!(
            (record.tombstone, record.stored),
            (is_tombstone, &expected.stored[..]),
            "export of {main}.{sub}"
        );
    }
    agree!(kept.next().map(|kept| (kept.main, kept.sub)), None, "the first kept record that is not exported");
    Ok(())
}

fn check_leases(view: &View, model: &Model) -> Check {
    let revision = view.revision();
    for lease in 0..4 {
        let keys = view.lease_keys(lease).map_err(|error| error.to_string())?;
        let expected = if lease == 0 { Vec::new() } else { model.lease_keys(lease, revision) };
        agree!(keys.iter().map(|key| &key[..]).collect::<Vec<_>>(), &expected[..], "keys of lease {lease}");

        let contents = view.contents();
        let mut sorted = SortedLeaseKeys::new(contents, lease).map_err(|error| error.to_string())?;
        let found: Result<Vec<_>, _> = std::iter::from_fn(|| sorted.try_next(contents).transpose()).collect();
        agree!(found.map_err(|error| error.to_string())?, keys, "sorted keys of lease {lease}");
        let count = contents.count_lease_keys(lease).map_err(|error| error.to_string())?;
        agree!(count, expected.len() as u64, "number of keys of lease {lease}");
    }
    Ok(())
}

pub(crate) fn random_range(keys: &[Vec<u8>], rng: &mut ChaCha8Rng) -> KeyRange {
    let key = |rng: &mut ChaCha8Rng| keys[rng.random_range(0..keys.len())].clone();
    match rng.random_range(0..7) {
        0 => KeyRange::single(key(rng)),
        1 => KeyRange::all(),
        2 => KeyRange { start: key(rng).into(), end: End::Unbounded },
        3 => KeyRange::prefix(&key(rng)[..1]),
        4 => {
            let key = key(rng);
            KeyRange::prefix(&key[..rng.random_range(0..=key.len())])
        }
        _ => KeyRange::from_etcd(key(rng).into(), key(rng).into()),
    }
}

/// A change as the finished write reports it, for comparison with the model's records.
pub(crate) fn change_of(record: &Record) -> (i64, i64, ChangeKind, &[u8], Cow<'_, [u8]>, i64) {
    (record.main, record.sub, record.kind, &record.key, record.event(), record.lease)
}
