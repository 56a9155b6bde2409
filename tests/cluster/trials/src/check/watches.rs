//! The nine guarantees of watches.

use std::collections::BTreeSet;

use super::store::Store;
use super::{Verdict, Violation, require};
use crate::history::{Change, History, Moment, Notice, Watch};

pub(super) fn check(history: &History, store: &Store<'_>) -> Verdict {
    history.watches.iter().try_for_each(|watch| {
        shape(watch).and_then(|()| against_log(watch, history, store)).map_err(|violation| {
            let Watch { member, interest, start, .. } = watch;
            let detail = format!("{} (on m{member} from revision {start}, {interest:?})", violation.detail);
            Violation { detail, ..violation }
        })
    })
}

/// The checks that need only the responses.
fn shape(watch: &Watch) -> Verdict {
    let mut seen = BTreeSet::new();
    let (mut newest, mut bookmark) = (0, 0);
    for (_, notice) in &watch.notices {
        let sent_before = newest;
        match notice {
            Notice::Changes(changes) => {
                for change in changes {
                    let revision = change.kv.mod_revision;
                    require!(watch.interest.covers(change), Filtered, "{change:?} was not asked for");
                    require!(revision >= watch.start, Resumable, "{change:?} is before the start");
                    require!(seen.insert((revision, &change.kv.key[..])), Unique, "{change:?} came twice");
                    require!(revision >= newest, Ordered, "{change:?} came after revision {newest}");
                    require!(revision > sent_before, Atomic, "revision {revision} came in two responses");
                    require!(revision > bookmark, Bookmarkable, "{change:?} came after progress {bookmark}");
                    newest = revision;
                }
            }
            Notice::Progress(revision) => {
                require!(*revision >= newest.max(bookmark), Bookmarkable, "progress went back to {revision}");
                bookmark = *revision;
            }
            Notice::Compacted(_) => {}
        }
    }
    Ok(())
}

fn against_log(watch: &Watch, history: &History, store: &Store<'_>) -> Verdict {
    let all = (watch.start..=store.newest()).flat_map(|revision| store.changes(revision));
    let mut due = all.filter(|change| watch.interest.covers(change)).peekable();
    let mut next = watch.start;
    for (at, notice) in &watch.notices {
        match notice {
            Notice::Changes(changes) => {
                for change in changes {
                    past(change, *at, watch, history, store)?;
                    let expected = due.next();
                    let is_due =
                        expected.is_some_and(|due| due.kv == change.kv && due.deletes == change.deletes);
                    require!(
                        is_due || next > watch.start,
                        Resumable,
                        "it began with {change:?}, not {expected:?}"
                    );
                    require!(is_due, Reliable, "{change:?} came instead of {expected:?}");
                }
                let rest = due.next_if(|due| due.kv.mod_revision < notice.next());
                require!(rest.is_none(), Atomic, "a revision came without {rest:?}");
            }
            Notice::Progress(revision) => {
                let missed = due.next_if(|due| due.kv.mod_revision <= *revision);
                require!(missed.is_none(), Bookmarkable, "progress {revision} came without {missed:?}");
                require!(*revision <= store.newest(), Bookmarkable, "progress {revision} is beyond the log");
            }
            Notice::Compacted(revision) => {
                let is_lost = next < *revision && history.may_be_compacted(revision - 1, *at);
                require!(is_lost, Resumable, "canceled at {next} for a compaction at {revision}");
            }
        }
        next = next.max(notice.next());
    }
    Ok(())
}

/// Checks what an event reports about the previous state of its key.
fn past(change: &Change, at: Moment, watch: &Watch, history: &History, store: &Store<'_>) -> Verdict {
    let revision = change.kv.mod_revision;
    let old = store.get(&change.kv.key, revision - 1);
    let creates = change.kv.create_revision == revision;
    require!(creates == old.is_none(), Creation, "{change:?} follows {old:?}");
    let is_right = change.previous.as_ref() == old.filter(|_| watch.interest.with_previous)
        || change.previous.is_none() && history.may_be_compacted(revision - 1, at);
    require!(is_right, Previous, "{change:?} follows {old:?}");
    Ok(())
}
