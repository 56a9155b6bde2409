//! Log shipping. In each round the leader reads the newest head, uploads the buffered entries after it, and writes a
//! new head. Followers read the newest head and release the entries that are stored.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use crate::backup::buffer::Entries;
use crate::backup::catalog::{self, Name, histories, new_history};
use crate::backup::clock::{Clock, micros};
use crate::backup::descent::{Anchor, Continuation, fingerprint};
use crate::backup::digest::Digest;
use crate::backup::effects::Entry;
use crate::backup::head::{Head, Writer, if_valid};
use crate::backup::lineage::{Lineage, Lookup, reject_missing_key};
use crate::backup::object::TARGET_OBJECT_BYTES;
use crate::backup::point::{Point, Time};
use crate::backup::remote::Remote;
use crate::backup::schedule::{Progress, Schedule};
use crate::backup::shared::{BackupState, Role, Task, WriterSession};
use crate::backup::timeline::Timeline;
use crate::backup::{Result, checkpointer};

/// Clocks drift, so the writer reads the store's clock again after this time.
const STORE_CLOCK_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) struct Shipper {
    shared: Arc<BackupState>,
    clock: Arc<dyn Clock>,
    remote: Remote,
    lineage: Lineage,
    schedule: Schedule,
    started: Time,
    has_directory: bool,
    has_history: bool,
    has_failed: bool,
    /// The last head that this member wrote or tried to write.
    last_head: Point,
    /// Uptimes.
    waiting_since: Option<Time>,
    store_clock_due: Time,
    /// At the last round: the role, whether the log had a checkpoint, and the number of checkpoints written.
    before: (Role, bool, u64),
}

/// Whether a round without new entries writes a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleHead {
    Write,
    Skip,
}

impl Shipper {
    pub(crate) fn new(shared: Arc<BackupState>, remote: Remote) -> Shipper {
        let clock = Arc::clone(&shared.buffer.clock);
        Shipper {
            lineage: Lineage::open(shared.member.history_file.clone(), shared.buffer.clone()),
            schedule: Schedule::new(shared.options.max_lag, &remote.location),
            started: clock.wall(),
            shared,
            clock,
            remote,
            has_directory: false,
            has_history: false,
            has_failed: false,
            last_head: Point::default(),
            waiting_since: None,
            store_clock_due: Time(0),
            before: (Role::default(), false, 0),
        }
    }

    /// Runs a round if one is due or requested, the state has changed, or enough entries are buffered.
    pub(crate) fn poll(&mut self) {
        let request = self.shared.upload_requests.pending();
        let health = self.shared.health();
        let (session, buffer, started) = (self.shared.session(), &self.shared.buffer, self.clock.uptime());
        let index = buffer.recent().end().index;
        let has_jumped = session.as_ref().is_some_and(|session| session.timeline.has_jumped(&*self.clock));
        let is_full = session.as_ref().is_some_and(|session| {
            health.buffered_bytes >= TARGET_OBJECT_BYTES.min(buffer.max_bytes / 4)
                || session.stored.index < buffer.recent().base.index
        });
        let is_head_due = session.as_ref().is_some_and(|session| {
            let is_announced = health.restorable.is_some_and(|point| point.index >= session.stored.index);
            has_jumped || self.schedule.is_head_due(started) || session.has_checkpoint && !is_announced
        });
        let state = (self.role(), session.is_some_and(|session| session.has_checkpoint), health.checkpoints);
        let has_changed = state != self.before;
        if !(has_changed
            || request.is_some()
            || self.schedule.is_round_due(started, index)
            || (is_full || is_head_due) && !self.has_failed)
        {
            return;
        }
        let needs_head = has_changed || request.is_some() || is_head_due || self.has_failed;
        let failure = self.round(if needs_head { IdleHead::Write } else { IdleHead::Skip }).err();
        self.shared.report(Task::Log, failure.as_ref());
        (self.before, self.has_failed) = (state, failure.is_some());
        let progress = match self.shared.health().restorable {
            _ if self.has_failed => Progress::Failed,
            _ if !self.has_history || self.waiting_since.is_some() => Progress::Searching,
            Some(restorable) if restorable.index >= index => Progress::Stored,
            _ => Progress::Pending,
        };
        self.schedule.round_ended(started, index, progress);
        if let Some(number) = request {
            self.shared.upload_requests.mark_served(number);
        }
    }

    /// The last round. All members may be stopping, so a follower uploads its entries too, but no head.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let Role { term, leads } = self.role();
        if leads {
            return self.round(IdleHead::Write);
        }
        let Lookup::Own(history, head) = self.lineage.find(&self.remote, self.writer(term))? else {
            return Ok(());
        };
        let recent = self.shared.buffer.recent().clone();
        if recent.end().index <= head.end.index {
            return Ok(());
        }
        let (timeline, _) = self.resume_timeline(&history, &head, head.end.time)?;
        let end = Anchor { point: head.end, digest: head.digest.unwrap_or_default() };
        let session = &mut self.shared.new_session(history, term, end, timeline);
        self.put_all(session, &recent)
    }

    pub(crate) fn round(&mut self, idle_head: IdleHead) -> Result<()> {
        let result = self.lead_or_follow(idle_head);
        self.shared.buffer.set_uploading(result.is_ok() && self.shared.session().is_some());
        result
    }

    fn lead_or_follow(&mut self, idle_head: IdleHead) -> Result<()> {
        let Role { term, leads } = self.role();
        let me = self.writer(term);
        self.shared.state().session.take_if(|session| !leads || session.term != term);
        if !self.has_directory {
            let parent = self.remote.location.directory().and_then(Path::parent);
            let lacks_parent = parent.is_some_and(|parent| !parent.exists());
            self.remote.create_directory()?;
            self.shared.state().has_created_parent = lacks_parent;
            if lacks_parent {
                let url = &self.remote.location;
                tracing::warn!(%url, "created the parent of the backup's directory; check that its volume is mounted");
            }
            self.has_directory = true;
        }
        self.shared.update_risk();
        if !leads {
            self.waiting_since = None;
            match self.lineage.find(&self.remote, me)? {
                Lookup::Own(_, head) => self.record_head(&head),
                _ => {
                    self.shared.state().freshness.distrust_own_state();
                    self.shared.buffer.make_room();
                }
            }
            return Ok(());
        }
        if let Some(session) = self.shared.session() {
            let head = self.lineage.head(&self.remote, &session.history, me)?;
            if head.is_some_and(|head| may_follow(me, &head)) {
                return self.ship(session, me, idle_head);
            }
            let mut state = self.shared.state();
            state.session = None;
            state.freshness.distrust_own_state();
        }
        self.take_over(me)?.map_or(Ok(()), |session| self.ship(session, me, IdleHead::Write))
    }

    fn writer(&self, term: u64) -> Writer {
        let member = &self.shared.member;
        Writer { cluster_id: member.cluster_id, member_id: member.member_id, started: self.started, term }
    }

    /// A leader has all committed entries only after it has applied an entry of its own term.
    fn role(&self) -> Role {
        let role = (self.shared.member.role)();
        Role { leads: role.leads && self.shared.buffer.recent().end().term == role.term, ..role }
    }

    fn record_head(&mut self, head: &Head) {
        self.has_history = true;
        let recent = self.shared.buffer.recent().clone();
        self.shared.state().freshness.record(head, &recent, &*self.clock);
        self.shared.buffer.release(head.end.index);
    }

    /// `None` while this member may have been deposed without knowing it.
    fn take_over(&mut self, me: Writer) -> Result<Option<WriterSession>> {
        let may_be_deposed = match self.lineage.find(&self.remote, me)? {
            Lookup::Own(history, head) | Lookup::Unproven(history, head) => {
                if may_follow(me, &head)
                    && let Some(continuation) =
                        self.lineage.continuation(&self.remote, &history, &head, me)?
                {
                    return self.continue_history(history, &head, continuation, me).map(Some);
                }
                head.writer.member_id != me.member_id
            }
            Lookup::BehindOrDiverged => true,
            Lookup::NotFound => false,
        };
        let now = self.clock.uptime();
        if may_be_deposed
            && now.minus(*self.waiting_since.get_or_insert(now)) < micros(self.shared.member.doubt)
        {
            return Ok(None);
        }
        self.begin_history(me).map(Some)
    }

    fn continue_history(
        &mut self,
        history: String,
        head: &Head,
        continuation: Continuation,
        me: Writer,
    ) -> Result<WriterSession> {
        let Continuation { mut end, last_change } = continuation;
        let (mut timeline, is_measured) = self.resume_timeline(&history, head, end.point.time)?;
        // A deposed leader may have written its last head after this member applied further entries.
        let next = self.shared.buffer.recent().applied_after(end.point);
        if let Some(next) = next {
            end.point.time = end.point.time.min(timeline.at_uptime(next).max(last_change));
        }
        if !is_measured {
            timeline.mark_unmeasured(&*self.clock, end.point.time);
        }
        let mut session = self.shared.new_session(history, me.term, end, timeline);
        self.record_jump(&mut session, end.point.time);
        // The head comes first, because it explains the times in the log objects that follow.
        self.put_head(&session, me, head.restorable)?;
        info!(history = session.history, revision = end.point.revision, "continuing the backup");
        Ok(self.begin_session(session))
    }

    /// The history's clock on this machine, and whether another clock than the wall clock has set it.
    fn resume_timeline(&self, history: &str, head: &Head, end: Time) -> Result<(Timeline, bool)> {
        let mut timeline = head.timeline.clone();
        let is_same_boot = timeline.is_of_this_boot(&*self.clock);
        let store = if is_same_boot {
            None
        } else {
            catalog::store_clock_offset(&self.remote, history, &*self.clock)?
        };
        // A directory has a clock of its own only if it is shared with other machines.
        let has_own_clock = self.remote.location.directory().is_none() || self.lineage.has_seen_peer();
        let is_measured = is_same_boot || has_own_clock && store.is_some() && timeline.knows_store_clock();
        timeline.resume(&*self.clock, end, store);
        Ok((timeline, is_measured))
    }

    fn begin_history(&mut self, me: Writer) -> Result<WriterSession> {
        let others = histories(&self.remote)?;
        reject_missing_key(&self.remote, &others)?;
        self.lineage.reject_empty_directory(&self.remote, &others)?;
        let (history, timeline) = (new_history(self.clock.wall(), &others)?, Timeline::begin(&*self.clock));
        let end = end_of_buffer(self.shared.buffer.recent().end(), &timeline);
        let former = self.lineage.known().map(str::to_owned);
        let session = self.shared.new_session(history.clone(), me.term, end, timeline);
        self.put_head(&session, me, None)?;
        let revision = end.point.revision;
        match (former, others.last()) {
            (None, None) => info!(history, revision, "beginning a new history of the backup"),
            (None, Some(other)) => warn!(
                history,
                other,
                revision,
                "beginning a new history of the backup beside another one; a second cluster or a rehearsal needs its own --backup-url"
            ),
            (Some(former), _) => warn!(
                history,
                former,
                revision,
                "beginning a new history of the backup: the previous one is missing, has another key, or continued without this member"
            ),
        }
        Ok(self.begin_session(session))
    }

    fn begin_session(&mut self, session: WriterSession) -> WriterSession {
        (self.waiting_since, self.store_clock_due) = (None, Time(0));
        self.shared.state().session.insert(session).clone()
    }

    fn ship(&mut self, mut session: WriterSession, me: Writer, idle_head: IdleHead) -> Result<()> {
        let is_idle = self.shared.buffer.recent().end().index == self.last_head.index;
        if is_idle && idle_head == IdleHead::Skip {
            return Ok(());
        }
        self.observe_clocks(&mut session)?;
        // Read the clock first, so that every write acknowledged by then is in the buffer.
        let time = session.timeline.now(&*self.clock);
        let recent = self.shared.buffer.recent().clone();
        self.put_all(&mut session, &recent)?;
        if session.stored.index < recent.end().index {
            session = self.skip(session, me, recent.end())?;
        }
        session.stored.time = time.max(session.stored.time);
        self.shared.publish_session(&session);
        let restorable = if session.has_checkpoint { Some(session.stored) } else { self.shared.restorable() };
        self.put_head(&session, me, restorable)
    }

    fn observe_clocks(&mut self, session: &mut WriterSession) -> Result<()> {
        self.record_jump(session, session.timeline.now(&*self.clock));
        if self.clock.uptime() >= self.store_clock_due {
            let store = catalog::store_clock_offset(&self.remote, &session.history, &*self.clock)?;
            // After a jump, it is unknown which wall clock the reading belongs to.
            if let Some(store) = store.filter(|_| !session.timeline.has_jumped(&*self.clock)) {
                session.timeline.record_store_clock(store);
            }
            let wait = if store.is_some() { STORE_CLOCK_INTERVAL } else { STORE_CLOCK_INTERVAL / 60 };
            self.store_clock_due = self.clock.uptime().plus(micros(wait));
            self.shared.publish_session(session);
        }
        Ok(())
    }

    fn record_jump(&mut self, session: &mut WriterSession, at: Time) {
        if let Some(jump) = session.timeline.record_jump(&*self.clock, at) {
            warn!(from = %jump.from, to = %jump.to, "the clock has jumped; the backup records that for --to-time");
            self.store_clock_due = Time(0);
            self.shared.publish_session(session);
        }
    }

    /// Continues at `to` after a gap. The new session triggers a checkpoint.
    fn skip(&mut self, session: WriterSession, me: Writer, to: Point) -> Result<WriterSession> {
        let (stored, mut end) = (session.stored, end_of_buffer(to, &session.timeline));
        end.point.time = end.point.time.max(stored.time);
        let next = self.shared.new_session(session.history.clone(), me.term, end, session.timeline.clone());
        self.put_end_marker(&session)?;
        self.put_head(&next, me, self.shared.restorable())?;
        warn!(
            history = next.history,
            after_revision = stored.revision,
            after_time = %next.timeline.to_wall(stored.time),
            until_revision = to.revision,
            until_time = %next.timeline.to_wall(end.point.time),
            "the backup has a gap: changes were lost before they could be uploaded; continuing with a new checkpoint"
        );
        self.shared.state().health.gaps += 1;
        Ok(self.begin_session(next))
    }

    /// Uploads the entries after the session's end, up to the first one that is lost.
    fn put_all(&self, session: &mut WriterSession, recent: &Entries) -> Result<()> {
        for segment in recent.segments() {
            let stored = session.stored;
            if stored.index < segment.base.index {
                let Some(effects) = checkpointer::reconstruct(&self.shared.buffer, stored, segment)? else {
                    break;
                };
                self.put_entries(session, [Entry::reconstructed(segment.base, &effects)].into_iter())?;
            }
            let entries = segment.after(session.stored.index);
            self.put_entries(session, entries)?;
            if let Some(lost_at) = segment.next_lost_at.filter(|_| segment.end().is_same(session.stored)) {
                session.stored.time = history_time(session, lost_at.plus(-1));
                self.shared.publish_session(session);
            }
        }
        Ok(())
    }

    /// Before a gap: stores an empty object whose name says until when the last state was current.
    fn put_end_marker(&self, session: &WriterSession) -> Result<()> {
        let WriterSession { history, stored, .. } = session;
        let name = Name::Log { from: *stored, to: *stored }.path(history);
        // An earlier attempt, or an earlier writer, may have stored it.
        match if_valid(self.remote.get(&name))? {
            Some(None) => self.shared.put(&self.remote, &name, &[]),
            _ => Ok(()),
        }
    }

    /// Gives the entries their history times, and advances the session with each object that it stores.
    fn put_entries<'e>(
        &self,
        session: &mut WriterSession,
        entries: impl Iterator<Item = Entry<'e>>,
    ) -> Result<()> {
        let (mut entries, mut object) = (entries.peekable(), Vec::new());
        let (mut digest, mut end) = (session.digest, session.stored);
        while let Some(entry) = entries.next() {
            digest.add(entry.effects, end.revision);
            end = Point { time: history_time(session, entry.point.time), ..entry.point };
            Entry { point: end, ..entry }.encode(&mut object);
            if object.len() >= TARGET_OBJECT_BYTES || entries.peek().is_none() {
                let name = Name::Log { from: session.stored, to: end }.path(&session.history);
                self.shared.put(&self.remote, &name, &object)?;
                (session.stored, session.digest) = (end, digest);
                self.shared.publish_session(session);
                self.shared.buffer.release(end.index);
                object.clear();
            }
        }
        Ok(())
    }

    fn put_head(&mut self, session: &WriterSession, writer: Writer, restorable: Option<Point>) -> Result<()> {
        let WriterSession { history, stored, digest, timeline, .. } = session;
        let mut end = *stored;
        // A head never takes the name of an earlier one.
        if end.index == self.last_head.index && end.time <= self.last_head.time {
            end.time = self.last_head.time.plus(1);
        }
        let new_entries = end.index.saturating_sub(std::mem::replace(&mut self.last_head, end).index);
        let fingerprint = fingerprint(&self.shared.buffer.reader.view(), end.revision)?;
        let head =
            Head { writer, end, fingerprint, restorable, digest: Some(*digest), timeline: timeline.clone() };
        self.shared.put(&self.remote, &head.name(history), &head.encode())?;
        self.lineage.remember(history, &head);
        self.schedule.head_written(self.clock.uptime(), new_entries);
        self.record_head(&head);
        Ok(())
    }
}

/// Never before the session's end, which another member's clock may have given.
fn history_time(session: &WriterSession, uptime: Time) -> Time {
    session.timeline.at_uptime(uptime).max(session.stored.time)
}

/// The start of a log that has no predecessor.
fn end_of_buffer(end: Point, timeline: &Timeline) -> Anchor {
    Anchor { point: Point { time: timeline.at_uptime(end.time), ..end }, digest: Digest::reset_at(end.index) }
}

/// A term has one leader, and a restarted member leads a later term.
fn may_follow(me: Writer, head: &Head) -> bool {
    head.writer == me || head.writer.term < me.term
}
