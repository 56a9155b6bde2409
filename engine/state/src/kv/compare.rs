//! Evaluates the compares of a transaction.

use std::cmp::Ordering;

use api::etcdserverpb::Compare;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use engine::{Contents, Head, Item, KeyRange};

/// Whether all compares succeed at the view's revision, and how many were evaluated.
pub fn all_succeed(view: Contents<'_>, compares: &[Compare]) -> Result<(bool, usize), engine::Error> {
    for (before, compare) in compares.iter().enumerate() {
        if !evaluate(view, compare)? {
            return Ok((false, before + 1));
        }
    }
    Ok((true, compares.len()))
}

/// With a range, every key in it must match. A missing key has 0 for all numbers, and fails any value compare.
fn evaluate(view: Contents<'_>, compare: &Compare) -> Result<bool, engine::Error> {
    let at = view.revision();
    if compare.range_end.is_empty() {
        return match view.get(&compare.key, at)? {
            Some(item) => satisfies(&item, compare),
            None => Ok(absent(compare)),
        };
    }
    let range = KeyRange::from_etcd(compare.key.clone(), compare.range_end.clone());
    let mut any = false;
    let keys = view.range(&range, at);
    let mut keys = if compare.target == CompareTarget::Value as i32 { keys } else { keys.heads_only() };
    while let Some(item) = keys.try_next()? {
        any = true;
        if !satisfies(&item, compare)? {
            return Ok(false);
        }
    }
    Ok(any || absent(compare))
}

fn absent(compare: &Compare) -> bool {
    compare.target != CompareTarget::Value as i32
        && matches_result(number_order(&Head::default(), compare).unwrap_or(Ordering::Equal), compare)
}

fn satisfies(item: &Item<'_, '_>, compare: &Compare) -> Result<bool, engine::Error> {
    let order = if compare.target == CompareTarget::Value as i32 {
        let wanted = match &compare.target_union {
            Some(TargetUnion::Value(value)) => &value[..],
            _ => &[],
        };
        item.read_key_value(&mut Vec::new())?.value.cmp(wanted)
    } else {
        number_order(&item.head, compare).unwrap_or(Ordering::Equal)
    };
    Ok(matches_result(order, compare))
}

/// Compares a key's number with the operand. An operand for another target counts as 0. An unknown target compares
/// equal.
fn number_order(head: &Head, compare: &Compare) -> Option<Ordering> {
    let (number, wanted) = match CompareTarget::try_from(compare.target).ok()? {
        CompareTarget::Version => (
            head.version,
            match compare.target_union {
                Some(TargetUnion::Version(wanted)) => wanted,
                _ => 0,
            },
        ),
        CompareTarget::Create => (
            head.create,
            match compare.target_union {
                Some(TargetUnion::CreateRevision(wanted)) => wanted,
                _ => 0,
            },
        ),
        CompareTarget::Mod => (
            head.modified,
            match compare.target_union {
                Some(TargetUnion::ModRevision(wanted)) => wanted,
                _ => 0,
            },
        ),
        CompareTarget::Lease => (
            head.lease,
            match compare.target_union {
                Some(TargetUnion::Lease(wanted)) => wanted,
                _ => 0,
            },
        ),
        CompareTarget::Value => return None,
    };
    Some(number.cmp(&wanted))
}

/// An unknown operator always matches.
fn matches_result(order: Ordering, compare: &Compare) -> bool {
    CompareResult::try_from(compare.result).ok().is_none_or(|result| satisfies_result(order, result))
}

pub(super) fn satisfies_result(order: Ordering, result: CompareResult) -> bool {
    match result {
        CompareResult::Equal => order.is_eq(),
        CompareResult::NotEqual => order.is_ne(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
    }
}
