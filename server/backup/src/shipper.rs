//! Rounds of the log. The leader reads the head, writes what the tap has after it, and writes the head. The others read the
//! head, and let go of what is stored.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use crate::catalog::{Name, new_history};
use crate::head::{Head, Writer};
use crate::lineage::{Found, Lineage, fingerprint, refuse_forgotten_key};
use crate::piece::FULL_BYTES;
use crate::remote::Remote;
use crate::service::{Shared, Task, Tenure};
use crate::tap::Recent;
use crate::{Error, Mark, Role, Time, checkpoint};

/// After a failure, and while a member has not found its history, rounds are no further apart.
const AGAIN: Duration = Duration::from_secs(1);

pub(crate) struct Shipper {
    shared: Arc<Shared>,
    remote: Remote,
    lineage: Lineage,
    started: Time,
    has_folder: bool,
    /// The furthest end that a head of the history has shown: a former leader may put an older one in its place.
    seen: Option<(String, Mark)>,
    doubting: Option<Instant>,
    due: Instant,
    has_failed: bool,
    /// The role at the last round, whether the log had a checkpoint below it, and how many were written.
    before: (Role, bool, u64),
}

impl Shipper {
    pub(crate) fn new(shared: Arc<Shared>, remote: Remote) -> Shipper {
        Shipper {
            lineage: Lineage::open(shared.member.history_file.clone(), shared.tap.clone()),
            shared,
            remote,
            started: Time::now(),
            has_folder: false,
            seen: None,
            doubting: None,
            due: Instant::now(),
            has_failed: false,
            before: (Role::default(), false, 0),
        }
    }

    /// A round, if it is time, something has changed, or enough has gathered.
    pub(crate) fn glance(&mut self) {
        let (tenure, tap, begun) = (self.shared.tenure(), &self.shared.tap, Instant::now());
        let is_full = tenure.is_some() && tap.recent().bytes >= FULL_BYTES.min(tap.most_bytes / 4);
        let checkpoints = self.shared.state().health.checkpoints;
        let now = (self.role(), tenure.is_some_and(|tenure| tenure.is_founded), checkpoints);
        if begun >= self.due || now != self.before || is_full && !self.has_failed {
            let failure = self.round().err();
            self.shared.report(Task::Log, failure.as_ref());
            (self.before, self.has_failed) = (now, failure.is_some());
            let pause = self.shared.options.max_lag / 2;
            let is_urgent = self.has_failed || self.seen.is_none() || self.doubting.is_some();
            self.due = begun + if is_urgent { pause.min(AGAIN) } else { pause };
        }
    }

    /// The last round of a member that stops. All others may be stopping too, so one that does not lead sends what it has as
    /// well; but it leaves the head alone.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        let Role { term, leads } = self.role();
        if leads {
            return self.round();
        }
        let Found::Own(history, head) = self.lineage.find(&self.remote, self.writer(term))? else {
            return Ok(());
        };
        let stored = self.learn(&history, &head);
        let recent = self.shared.tap.recent().clone();
        if recent.has(stored) {
            self.put_recent(&mut Tenure::new(history, term, stored), &recent)
        } else {
            Ok(())
        }
    }

    pub(crate) fn round(&mut self) -> Result<(), Error> {
        let Role { term, leads } = self.role();
        let me = self.writer(term);
        self.shared.state().tenure.take_if(|tenure| !leads || tenure.term != term);
        if !self.has_folder {
            self.remote.make_folder()?;
            self.has_folder = true;
        }
        if !leads {
            self.doubting = None;
            if let Found::Own(history, head) = self.lineage.find(&self.remote, me)? {
                self.learn(&history, &head);
            }
            return Ok(());
        }
        if let Some(tenure) = self.shared.tenure() {
            let head = Head::read_if_sound(&self.remote, &tenure.history)?;
            if head.is_some_and(|head| may_follow(me, &head)) {
                return self.ship(tenure, me);
            }
            self.shared.state().tenure = None;
        }
        self.take_over(me)?.map_or(Ok(()), |tenure| self.ship(tenure, me))
    }

    fn writer(&self, term: u64) -> Writer {
        let member = &self.shared.member;
        Writer { cluster_id: member.cluster_id, member_id: member.member_id, started: self.started, term }
    }

    /// A leader has all that was ever committed only once it has applied an entry of its own term.
    fn role(&self) -> Role {
        let role = (self.shared.member.role)();
        Role { leads: role.leads && self.shared.tap.recent().end().term == role.term, ..role }
    }

    /// Returns how far the log is stored.
    fn learn(&mut self, history: &str, head: &Head) -> Mark {
        let seen = self.seen.take().filter(|(seen, _)| seen == history);
        let end = seen.map_or(head.end, |(_, end)| end.max(head.end));
        self.seen = Some((history.to_owned(), end));
        self.shared.state().health.restorable = head.restorable;
        self.shared.tap.release(end.index);
        end
    }

    /// None while this member may have been replaced without knowing it.
    fn take_over(&mut self, me: Writer) -> Result<Option<Tenure>, Error> {
        let doubt = self.shared.member.doubt;
        let (history, head) = match self.lineage.find(&self.remote, me)? {
            Found::Own(history, head) if may_follow(me, &head) => {
                info!(history, revision = head.end.revision, "continuing the backup");
                (history, head)
            }
            Found::Doubtful if self.doubting.get_or_insert_with(Instant::now).elapsed() < doubt => {
                return Ok(None);
            }
            _ => self.begin_history(me)?,
        };
        self.doubting = None;
        let stored = self.learn(&history, &head);
        Ok(Some(self.begin_tenure(history, me, stored)))
    }

    fn begin_history(&mut self, me: Writer) -> Result<(String, Head), Error> {
        refuse_forgotten_key(&self.remote)?;
        self.lineage.refuse_bare_folder(&self.remote)?;
        let (history, end) = (new_history()?, self.shared.tap.recent().end());
        let head = self.put_head(&history, me, end, None)?;
        match self.lineage.known() {
            None => info!(history, revision = end.revision, "beginning a new history of the backup"),
            Some(former) => warn!(
                history,
                former,
                revision = end.revision,
                "beginning a new history of the backup: the former one is gone, has another key, or went on without this member"
            ),
        }
        self.lineage.remember(&history);
        Ok((history, head))
    }

    fn begin_tenure(&self, history: String, me: Writer, stored: Mark) -> Tenure {
        self.shared.state().tenure.insert(Tenure::new(history, me.term, stored)).clone()
    }

    fn ship(&mut self, mut tenure: Tenure, me: Writer) -> Result<(), Error> {
        // Read first: whatever was acknowledged by then is in the tap.
        let time = Time::now();
        let recent = self.shared.tap.recent().clone();
        if tenure.stored.index < recent.base.index {
            match checkpoint::recall(&self.shared.tap, tenure.stored, &recent)? {
                Some(entry) => self.put_log(&mut tenure, recent.base, &entry)?,
                None => tenure = self.skip(tenure, me, recent.end())?,
            }
        }
        self.put_recent(&mut tenure, &recent)?;
        let end = Mark { time: time.max(tenure.stored.time), ..tenure.stored };
        let restorable = if tenure.is_founded { Some(end) } else { self.shared.health().restorable };
        let head = self.put_head(&tenure.history, me, end, restorable)?;
        self.learn(&tenure.history, &head);
        Ok(())
    }

    /// Goes on behind a gap, which has the keeper write a checkpoint.
    fn skip(&self, tenure: Tenure, me: Writer, to: Mark) -> Result<Tenure, Error> {
        let Tenure { history, stored, .. } = tenure;
        self.put_head(&history, me, to, self.shared.health().restorable)?;
        warn!(
            history,
            after_revision = stored.revision,
            after_time = %stored.time,
            until_revision = to.revision,
            until_time = %to.time,
            "the backup has a gap: changes were no longer at hand when they could be sent; beginning anew with a checkpoint"
        );
        self.shared.state().health.gaps += 1;
        Ok(self.begin_tenure(history, me, to))
    }

    fn put_recent(&self, tenure: &mut Tenure, recent: &Recent) -> Result<(), Error> {
        let mut entries = Vec::new();
        for entry in recent.after(tenure.stored.index) {
            entry.encode(&mut entries);
            if entries.len() >= FULL_BYTES || entry.mark == recent.end() {
                self.put_log(tenure, entry.mark, &entries)?;
                entries.clear();
            }
        }
        Ok(())
    }

    fn put_log(&self, tenure: &mut Tenure, to: Mark, entries: &[u8]) -> Result<(), Error> {
        self.shared.put(
            &self.remote,
            &Name::Log { from: tenure.stored, to }.below(&tenure.history),
            entries,
        )?;
        tenure.stored = to;
        self.shared.amend(tenure, |tenure| tenure.stored = to);
        self.shared.tap.release(to.index);
        Ok(())
    }

    fn put_head(
        &self,
        history: &str,
        writer: Writer,
        end: Mark,
        restorable: Option<Mark>,
    ) -> Result<Head, Error> {
        let fingerprint = fingerprint(&self.shared.tap.reader.view(), end.revision)?;
        let head = Head { writer, end, fingerprint, restorable };
        self.shared.put(&self.remote, &Head::name(history), &head.encode())?;
        Ok(head)
    }
}

/// A term has one leader, and a member that starts again leads a later one.
fn may_follow(me: Writer, head: &Head) -> bool {
    head.writer == me || head.writer.term < me.term
}
