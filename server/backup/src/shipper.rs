//! Log shipping. In each round the leader reads the head, uploads the buffered entries after it, and writes the head.
//! Followers read the head and release the entries that are stored.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::buffer::Entries;
use crate::catalog::{Name, new_history};
use crate::checkpoint;
use crate::error::Result;
use crate::head::{Head, Writer};
use crate::lineage::{Lineage, Lookup, fingerprint, reject_missing_key};
use crate::object::TARGET_OBJECT_BYTES;
use crate::point::{Point, Time};
use crate::remote::Remote;
use crate::shared::{Role, Shared, Task, WriterSession};

/// Maximum time between rounds after a failure, or until the member has found its history.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Shipper {
    shared: Arc<Shared>,
    remote: Remote,
    lineage: Lineage,
    started: Time,
    has_directory: bool,
    /// The furthest end seen in any head of the history. A former leader may overwrite the head with an older one.
    seen: Option<(String, Point)>,
    waiting_since: Option<Instant>,
    due: Instant,
    has_failed: bool,
    /// At the last round: the role, whether the log had a checkpoint, and the number of checkpoints written.
    before: (Role, bool, u64),
}

impl Shipper {
    pub(crate) fn new(shared: Arc<Shared>, remote: Remote) -> Shipper {
        Shipper {
            lineage: Lineage::open(shared.member.history_file.clone(), shared.buffer.clone()),
            shared,
            remote,
            started: Time::now(),
            has_directory: false,
            seen: None,
            waiting_since: None,
            due: Instant::now(),
            has_failed: false,
            before: (Role::default(), false, 0),
        }
    }

    /// Runs a round if one is due, the state has changed, or enough entries are buffered.
    pub(crate) fn poll(&mut self) {
        let (session, buffer, started) = (self.shared.session(), &self.shared.buffer, Instant::now());
        let is_full =
            session.is_some() && buffer.recent().bytes >= TARGET_OBJECT_BYTES.min(buffer.max_bytes / 4);
        let checkpoints = self.shared.state().health.checkpoints;
        let now = (self.role(), session.is_some_and(|session| session.has_checkpoint), checkpoints);
        if started >= self.due || now != self.before || is_full && !self.has_failed {
            let failure = self.round().err();
            self.shared.report(Task::Log, failure.as_ref());
            (self.before, self.has_failed) = (now, failure.is_some());
            let interval = self.shared.options.max_lag / 2;
            let is_urgent = self.has_failed || self.seen.is_none() || self.waiting_since.is_some();
            self.due = started + if is_urgent { interval.min(RETRY_INTERVAL) } else { interval };
        }
    }

    /// The last round. All members may be stopping, so a follower uploads its entries too, but not the head.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let Role { term, leads } = self.role();
        if leads {
            return self.round();
        }
        let Lookup::Own(history, head) = self.lineage.find(&self.remote, self.writer(term))? else {
            return Ok(());
        };
        let stored = self.record_head(&history, &head);
        let recent = self.shared.buffer.recent().clone();
        if recent.has(stored) {
            self.put_recent(&mut WriterSession::new(history, term, stored), &recent)
        } else {
            Ok(())
        }
    }

    pub(crate) fn round(&mut self) -> Result<()> {
        let Role { term, leads } = self.role();
        let me = self.writer(term);
        self.shared.state().session.take_if(|session| !leads || session.term != term);
        if !self.has_directory {
            self.remote.create_directory()?;
            self.has_directory = true;
        }
        if !leads {
            self.waiting_since = None;
            if let Lookup::Own(history, head) = self.lineage.find(&self.remote, me)? {
                self.record_head(&history, &head);
            }
            return Ok(());
        }
        if let Some(session) = self.shared.session() {
            let head = Head::read_if_valid(&self.remote, &session.history)?;
            if head.is_some_and(|head| may_overwrite(me, &head)) {
                return self.ship(session, me);
            }
            self.shared.state().session = None;
        }
        self.take_over(me)?.map_or(Ok(()), |session| self.ship(session, me))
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

    /// Records a head, and returns how far the log is stored.
    fn record_head(&mut self, history: &str, head: &Head) -> Point {
        let seen = self.seen.take().filter(|(seen, _)| seen == history);
        let end = seen.map_or(head.end, |(_, end)| end.max(head.end));
        self.seen = Some((history.to_owned(), end));
        self.shared.state().health.restorable = head.restorable;
        self.shared.buffer.release(end.index);
        end
    }

    /// `None` while this member may have been deposed without knowing it.
    fn take_over(&mut self, me: Writer) -> Result<Option<WriterSession>> {
        let doubt = self.shared.member.doubt;
        let (history, head) = match self.lineage.find(&self.remote, me)? {
            Lookup::Own(history, head) if may_overwrite(me, &head) => {
                info!(history, revision = head.end.revision, "continuing the backup");
                (history, head)
            }
            Lookup::BehindOrDiverged
                if self.waiting_since.get_or_insert_with(Instant::now).elapsed() < doubt =>
            {
                return Ok(None);
            }
            _ => self.begin_history(me)?,
        };
        self.waiting_since = None;
        let stored = self.record_head(&history, &head);
        Ok(Some(self.begin_session(history, me, stored)))
    }

    fn begin_history(&mut self, me: Writer) -> Result<(String, Head)> {
        reject_missing_key(&self.remote)?;
        self.lineage.reject_empty_directory(&self.remote)?;
        let (history, end) = (new_history()?, self.shared.buffer.recent().end());
        let head = self.put_head(&history, me, end, None)?;
        match self.lineage.known() {
            None => info!(history, revision = end.revision, "beginning a new history of the backup"),
            Some(former) => warn!(
                history,
                former,
                revision = end.revision,
                "beginning a new history of the backup: the previous one is missing, has another key, or continued without this member"
            ),
        }
        self.lineage.remember(&history);
        Ok((history, head))
    }

    fn begin_session(&self, history: String, me: Writer, stored: Point) -> WriterSession {
        self.shared.state().session.insert(WriterSession::new(history, me.term, stored)).clone()
    }

    fn ship(&mut self, mut session: WriterSession, me: Writer) -> Result<()> {
        // Read the clock first, so that every write acknowledged by then is in the buffer.
        let time = Time::now();
        let recent = self.shared.buffer.recent().clone();
        if session.stored.index < recent.base.index {
            match checkpoint::reconstruct(&self.shared.buffer, session.stored, &recent)? {
                Some(entry) => self.put_log(&mut session, recent.base, &entry)?,
                None => session = self.skip(session, me, recent.end())?,
            }
        }
        self.put_recent(&mut session, &recent)?;
        let end = Point { time: time.max(session.stored.time), ..session.stored };
        let restorable = if session.has_checkpoint { Some(end) } else { self.shared.health().restorable };
        let head = self.put_head(&session.history, me, end, restorable)?;
        self.record_head(&session.history, &head);
        Ok(())
    }

    /// Continues after a gap. The new session triggers a checkpoint.
    fn skip(&self, session: WriterSession, me: Writer, to: Point) -> Result<WriterSession> {
        let WriterSession { history, stored, .. } = session;
        self.put_head(&history, me, to, self.shared.health().restorable)?;
        warn!(
            history,
            after_revision = stored.revision,
            after_time = %stored.time,
            until_revision = to.revision,
            until_time = %to.time,
            "the backup has a gap: changes were lost before they could be uploaded; continuing with a new checkpoint"
        );
        self.shared.state().health.gaps += 1;
        Ok(self.begin_session(history, me, to))
    }

    fn put_recent(&self, session: &mut WriterSession, recent: &Entries) -> Result<()> {
        let mut entries = Vec::new();
        for entry in recent.after(session.stored.index) {
            entry.encode(&mut entries);
            if entries.len() >= TARGET_OBJECT_BYTES || entry.point == recent.end() {
                self.put_log(session, entry.point, &entries)?;
                entries.clear();
            }
        }
        Ok(())
    }

    fn put_log(&self, session: &mut WriterSession, to: Point, entries: &[u8]) -> Result<()> {
        let name = Name::Log { from: session.stored, to }.path(&session.history);
        self.shared.put(&self.remote, &name, entries)?;
        session.stored = to;
        self.shared.update_session(session, |session| session.stored = to);
        self.shared.buffer.release(to.index);
        Ok(())
    }

    fn put_head(&self, history: &str, writer: Writer, end: Point, restorable: Option<Point>) -> Result<Head> {
        let fingerprint = fingerprint(&self.shared.buffer.reader.view(), end.revision)?;
        let head = Head { writer, end, fingerprint, restorable };
        self.shared.put(&self.remote, &Head::name(history), &head.encode())?;
        Ok(head)
    }
}

/// A term has one leader, and a restarted member leads a later term.
fn may_overwrite(me: Writer, head: &Head) -> bool {
    head.writer == me || head.writer.term < me.term
}
