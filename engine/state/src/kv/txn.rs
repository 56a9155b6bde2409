//! Evaluates the compares of a transaction, and chooses its branches.

use std::cmp::Ordering;

use api::Rejection;
use api::etcdserverpb::Compare;
use api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use engine::{Contents, Head, Item, KeyRange};

use super::flat_txn::{Op, Txn};

/// The branches that a transaction and its nested transactions take. All compares see the state before the first
/// operation.
#[derive(Debug)]
pub struct Path<'t> {
    txn: &'t Txn,
    /// The result for each part; `None` for parts that are not reached.
    succeeded: Vec<Option<bool>>,
    /// How many compares were evaluated.
    pub compared: u64,
}

impl<'t> Path<'t> {
    /// Evaluates the compares at every level.
    pub fn of(view: Contents<'_>, txn: &'t Txn) -> Result<Path<'t>, engine::Error> {
        let parts = txn.parts();
        let mut path = Path { txn, succeeded: vec![None; parts.len()], compared: 0 };

        // `Some` marks a part as reached. Parents come first, so the mark is set before the part is visited.
        path.succeeded[0] = Some(false);
        for (index, part) in parts.iter().enumerate() {
            if path.succeeded[index].is_none() {
                continue;
            }
            let (succeeded, compared) = all_succeed(view, &part.compare)?;
            path.succeeded[index] = Some(succeeded);
            path.compared += compared as u64;

            for op in path.branch(index) {
                if let Op::Txn(nested) = op {
                    path.succeeded[*nested] = Some(false);
                }
            }
        }
        Ok(path)
    }

    /// Whether the compares of the outermost transaction succeeded.
    pub fn succeeded(&self) -> bool {
        self.succeeded[0] == Some(true)
    }

    /// The operations of the chosen branches, in order.
    pub fn steps(&self) -> Steps<'t, '_> {
        Steps { path: self, innermost: self.branch(0).iter(), outer: Vec::new() }
    }

    fn branch(&self, part: usize) -> &'t [Op] {
        let succeeded = self.succeeded[part] == Some(true);
        let part = &self.txn.parts()[part];
        if succeeded { &part.success } else { &part.failure }
    }
}

/// A step along a [`Path`].
#[derive(Debug)]
pub enum Step<'t> {
    /// Any operation except a transaction.
    Run(&'t Op),
    /// A nested transaction begins; its steps follow.
    Begin {
        /// Whether its compares succeeded.
        succeeded: bool,
    },
    /// The innermost open transaction ends.
    End,
}

/// See [`Path::steps`].
pub struct Steps<'t, 'p> {
    path: &'p Path<'t>,
    /// The remaining operations of the innermost open transaction.
    innermost: std::slice::Iter<'t, Op>,
    /// The remaining operations of each transaction around it, outermost first.
    outer: Vec<std::slice::Iter<'t, Op>>,
}

impl<'t> Iterator for Steps<'t, '_> {
    type Item = Step<'t>;

    fn next(&mut self) -> Option<Step<'t>> {
        match self.innermost.next() {
            Some(Op::Txn(part)) => {
                let nested = self.path.branch(*part).iter();
                let parent = std::mem::replace(&mut self.innermost, nested);
                self.outer.push(parent);
                Some(Step::Begin { succeeded: self.path.succeeded[*part] == Some(true) })
            }
            Some(op) => Some(Step::Run(op)),
            None => {
                self.innermost = self.outer.pop()?;
                Some(Step::End)
            }
        }
    }
}

impl Txn {
    /// Whether both branches contain only ranges, so that the transaction needs no log entry.
    pub fn is_read_only(&self) -> bool {
        self.outermost().operations().all(|op| matches!(op, Op::Range(_)))
    }

    /// Whether all its ranges are serializable.
    pub fn is_serializable(&self) -> bool {
        self.outermost().operations().all(|op| matches!(op, Op::Range(range) if range.serializable))
    }

    /// Whether any branch has a put.
    pub fn may_put(&self) -> bool {
        self.operations().any(|op| matches!(op, Op::Put(_)))
    }

    /// Whether it has puts, but only in nested transactions.
    pub fn has_only_nested_puts(&self) -> bool {
        self.may_put() && !self.outermost().operations().any(|op| matches!(op, Op::Put(_)))
    }

    /// Whether no compare or operation has a range end, so that it costs about as much as that many puts.
    pub fn has_only_single_keys(&self) -> bool {
        let mut compares = self.parts().iter().flat_map(|part| &part.compare);
        if compares.any(|compare| !compare.range_end.is_empty()) {
            return false;
        }
        self.operations().all(|op| match op {
            Op::Range(range) => range.range_end.is_empty(),
            Op::DeleteRange(range) => range.range_end.is_empty(),
            Op::Put(_) | Op::Txn(_) | Op::Unknown => true,
        })
    }
}

/// Checks that a range can be read at its revision. Unlike a standalone range, it fails for a negative revision below
/// the compact revision.
pub fn check_revision(view: Contents<'_>, revision: i64) -> Result<(), Rejection> {
    if revision == 0 {
        Ok(())
    } else if revision > view.revision() {
        Err(Rejection::FutureRevision)
    } else if revision < view.compact_revision() {
        Err(Rejection::Compacted)
    } else {
        Ok(())
    }
}

/// Whether all compares succeed at the view's revision, and how many were evaluated.
fn all_succeed(view: Contents<'_>, compares: &[Compare]) -> Result<(bool, usize), engine::Error> {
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
        item.read_key_value(&mut Vec::new())?.value[..].cmp(operand)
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
