//! Evaluates the compares of a transaction.

use std::cmp::Ordering;

use api::etcdserverpb::Compare;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use engine::{Contents, Head, Item, KeyRange};

/// Whether all compares succeed at the view's revision, and how many were evaluated.
pub(crate) fn all_succeed(view: Contents<'_>, compares: &[Compare]) -> Result<(bool, usize), engine::Error> {
    for (index, compare) in compares.iter().enumerate() {
        if !succeeds_among(view, compare, |_| Ok(true))? {
            return Ok((false, index + 1));
        }
    }
    Ok((true, compares.len()))
}

/// With a range, every key in it must match. A missing key has 0 for all numbers, and fails any value compare. A key
/// counts as missing unless `exists` is true for its head.
pub fn succeeds_among(
    view: Contents<'_>,
    compare: &Compare,
    exists: impl Fn(&Head) -> Result<bool, engine::Error>,
) -> Result<bool, engine::Error> {
    let at = view.revision();
    if compare.range_end.is_empty() {
        return match view.get(&compare.key, at)? {
            Some(item) if exists(&item.head)? => satisfies(&item, compare),
            _ => Ok(succeeds_without_key(compare)),
        };
    }

    let range = KeyRange::from_etcd(compare.key.clone(), compare.range_end.clone());
    let mut keys = view.range(&range, at);
    if !compares_value(compare) {
        keys = keys.heads_only();
    }
    let mut has_keys = false;
    while let Some(item) = keys.try_next()? {
        if !exists(&item.head)? {
            continue;
        }
        has_keys = true;
        if !satisfies(&item, compare)? {
            return Ok(false);
        }
    }
    Ok(has_keys || succeeds_without_key(compare))
}

fn compares_value(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32
}

fn succeeds_without_key(compare: &Compare) -> bool {
    if compares_value(compare) {
        return false;
    }
    let order = number_order(&Head::default(), compare);
    matches_result(order, compare)
}

fn satisfies(item: &Item<'_, '_>, compare: &Compare) -> Result<bool, engine::Error> {
    let order = if compares_value(compare) {
        let operand = match &compare.target_union {
            Some(TargetUnion::Value(value)) => &value[..],
            _ => &[],
        };
        item.read_key_value(&mut Vec::new())?.value.cmp(operand)
    } else {
        number_order(&item.head, compare)
    };
    Ok(matches_result(order, compare))
}

/// Compares a key's number with the operand. An operand for another target counts as 0. An unknown target compares
/// equal.
fn number_order(head: &Head, compare: &Compare) -> Ordering {
    let Ok(target) = CompareTarget::try_from(compare.target) else { return Ordering::Equal };
    let number = match target {
        CompareTarget::Version => head.version,
        CompareTarget::Create => head.create,
        CompareTarget::Mod => head.modified,
        CompareTarget::Lease => head.lease,
        CompareTarget::Value => return Ordering::Equal,
    };
    let operand = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(operand)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(operand)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(operand)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(operand))) => *operand,
        _ => 0,
    };
    number.cmp(&operand)
}

/// An unknown operator always matches.
fn matches_result(order: Ordering, compare: &Compare) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(result) => satisfies_result(order, result),
        Err(_) => true,
    }
}

pub(super) fn satisfies_result(order: Ordering, result: CompareResult) -> bool {
    match result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}
