//! The nine guarantees of watches.

use std::collections::BTreeSet;

use super::store::Store;
use super::{CheckResult, Violation, require};
use crate::history::{Change, History, Notification, Timestamp, Watch};

pub(super) fn check(history: &History, store: &Store<'_>) -> CheckResult {
    history.watches.iter().try_for_each(|watch| {
        check_responses(watch).and_then(|()| check_against_log(watch, history, store)).map_err(|violation| {
            let Watch { member, options, start, .. } = watch;
            let place = member.map_or("behind the proxy".to_owned(), |member| format!("on m{member}"));
            let detail = format!("{} ({place} from revision {start}, {options:?})", violation.detail);
            Violation { detail, ..violation }
        })
    })
}

/// The checks that need only the responses.
fn check_responses(watch: &Watch) -> CheckResult {
    let mut seen = BTreeSet::new();
    let (mut newest, mut bookmark) = (0, 0);
    for (_, notification) in &watch.notifications {
        let sent_before = newest;
        match notification {
            Notification::Changes(changes) => {
                for change in changes {
                    let revision = change.kv.mod_revision;
                    require!(watch.options.covers(change), Filtered, "{change:?} was not asked for");
                    require!(revision >= watch.start, Resumable, "{change:?} is before the start");
                    require!(seen.insert((revision, &change.kv.key[..])), Unique, "{change:?} came twice");
                    require!(revision >= newest, Ordered, "{change:?} came after revision {newest}");
                    require!(revision > sent_before, Atomic, "revision {revision} came in two responses");
                    require!(revision > bookmark, Bookmarkable, "{change:?} came after progress {bookmark}");
                    newest = revision;
                }
            }
            Notification::Progress(revision) => {
                require!(*revision >= newest.max(bookmark), Bookmarkable, "progress went back to {revision}");
                bookmark = *revision;
            }
            Notification::Compacted(_) => {}
        }
    }
    Ok(())
}

fn check_against_log(watch: &Watch, history: &History, store: &Store<'_>) -> CheckResult {
    let all = (watch.start..=store.newest()).flat_map(|revision| store.changes(revision));
    let mut due = all.filter(|change| watch.options.covers(change)).peekable();
    let mut next = watch.start;
    for (at, notification) in &watch.notifications {
        match notification {
            Notification::Changes(changes) => {
                for change in changes {
                    check_previous(change, *at, watch, history, store)?;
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
                let rest = due.next_if(|due| due.kv.mod_revision < notification.next());
                require!(rest.is_none(), Atomic, "a revision came without {rest:?}");
            }
            Notification::Progress(revision) => {
                let missed = due.next_if(|due| due.kv.mod_revision <= *revision);
                require!(missed.is_none(), Bookmarkable, "progress {revision} came without {missed:?}");
                require!(*revision <= store.newest(), Bookmarkable, "progress {revision} is beyond the log");
            }
            Notification::Compacted(revision) => {
                let is_lost = next < *revision && history.may_be_compacted(revision - 1, *at);
                require!(is_lost, Resumable, "canceled at {next} for a compaction at {revision}");
            }
        }
        next = next.max(notification.next());
    }
    Ok(())
}

/// Checks what an event reports about the previous state of its key.
fn check_previous(
    change: &Change,
    at: Timestamp,
    watch: &Watch,
    history: &History,
    store: &Store<'_>,
) -> CheckResult {
    let revision = change.kv.mod_revision;
    let old = store.get(&change.kv.key, revision - 1);
    let creates = change.kv.create_revision == revision;
    require!(creates == old.is_none(), Creation, "{change:?} follows {old:?}");
    let is_right = change.previous.as_ref() == old.filter(|_| watch.options.with_previous)
        || change.previous.is_none() && history.may_be_compacted(revision - 1, at);
    require!(is_right, Previous, "{change:?} follows {old:?}");
    Ok(())
}
