//! Deleting entries of the weight `Dead`, with one change for all of them that share a leaf.

use crate::btree::balance::needs_rebalancing;
use crate::btree::page::edit;
use crate::btree::{Tree, Weight};
use crate::error::Error;
use crate::schema::Bucket;

impl Tree {
    /// Visits the first of the sorted `keys`, and the following ones in the same leaf. Deletes their dead entries if
    /// `is_obsolete` returns true for the position in `keys` and the value. Returns the number of keys visited.
    pub(crate) fn delete_dead_in_leaf(
        &mut self,
        bucket: Bucket,
        keys: &[&[u8]],
        is_obsolete: impl Fn(usize, &[u8]) -> Result<bool, Error>,
    ) -> Result<usize, Error> {
        self.check_usable()?;
        let Some(first) = keys.first() else { return Ok(0) };
        // The leaf is only read at first, so that it is not copied if all its entries stay.
        let view = self.bucket(bucket);
        let Some(leaf) = view.leaf_for(first)? else { return Ok(keys.len()) };

        let mut obsolete = Vec::new();
        let mut visited = 0;
        for (position, key) in keys.iter().enumerate() {
            let found = leaf.search(key);
            let may_be_in_later_leaf = position > 0 && found == Err(leaf.len());
            if may_be_in_later_leaf {
                break;
            }
            if let Ok(index) = found
                && obsolete.last().is_none_or(|last| *last < index)
                && leaf.weight(index) == Weight::Dead
                && is_obsolete(position, view.value(leaf.value(index))?)?
            {
                obsolete.push(index);
            }
            visited += 1;
        }

        if !obsolete.is_empty() {
            self.remove_dead_cells(bucket, first, &obsolete)?;
        }
        Ok(visited)
    }

    /// Removes the cells at the ascending `indexes` from the leaf for `key`. No count includes them.
    fn remove_dead_cells(&mut self, bucket: Bucket, key: &[u8], indexes: &[usize]) -> Result<(), Error> {
        let leaf = self.descend(bucket, key)?;
        self.working.count_change(bucket);
        let bytes_before = self.arena_page(leaf).used_bytes();
        for &index in indexes.iter().rev() {
            if let Some(run) = self.arena_page(leaf).run(index) {
                self.retire_run(run)?;
            }
            edit::remove(self.pages.leaf_mut(leaf), index);
        }
        if needs_rebalancing(self.arena_page(leaf), bytes_before) {
            self.rebalance(bucket, leaf)?;
        }
        Ok(())
    }
}
