//! Takes marks that hold for the cluster, not only for this member.
//!
//! A member that lags or is cut off keeps its revision while the cluster writes on, and it may not know that yet. Its
//! marks would claim that nothing was written. So a mark counts only after a ReadIndex request has confirmed it.

use std::ops::Range;
use std::sync::mpsc::{Receiver, TryRecvError};

use super::Mark;

/// Starts a linearizable read. `None`: read now. Otherwise the channel gets a message once the store has everything that
/// was committed before the call, or is closed after a failure.
pub(crate) type ReadIndex = Box<dyn FnMut() -> Option<Receiver<()>> + Send>;

/// After a slower confirmation, the cluster may be far ahead again.
const MAX_CONFIRMATION_MS: i64 = 500;

pub(crate) struct Sampler {
    read_index: ReadIndex,
    /// The request in flight, and the mark from just before it.
    pending: Option<(Receiver<()>, Mark)>,
    /// The last mark, if it needed no request.
    local: Option<Mark>,
}

impl Sampler {
    pub(crate) fn new(read_index: ReadIndex) -> Sampler {
        Sampler { read_index, pending: None, local: None }
    }

    /// Returns the mark to record, if any, and starts the next request. `read` returns the member's own state.
    pub(crate) fn sample(&mut self, mut read: impl FnMut() -> Mark) -> Option<Mark> {
        let (confirmed, now) = self.take_response(&mut read);
        if self.is_pending() {
            return None;
        }
        self.pending = (self.read_index)().map(|response| (response, now));
        self.local = self.pending.is_none().then(read);
        self.local.or(confirmed)
    }

    /// Returns the mark that the request in flight has confirmed, if any, and the member's own state.
    pub(crate) fn take_response(&mut self, read: impl FnOnce() -> Mark) -> (Option<Mark>, Mark) {
        let response = self.pending.as_ref().map(|(response, before)| (response.try_recv(), *before));
        // After the response, and before the next request.
        let now = read();
        let confirmed = match response {
            Some((Err(TryRecvError::Empty), _)) => return (None, now),
            // Nothing was missing, so the cluster had exactly this revision then.
            Some((Ok(()), before)) if before.revision == now.revision => Some(before),
            // The revision is higher than that of the previous mark, so the time between them has no exact revision.
            Some((Ok(()), before)) => (now.time_ms - before.time_ms <= MAX_CONFIRMATION_MS).then_some(now),
            Some((Err(TryRecvError::Disconnected), _)) | None => None,
        };
        self.pending = None;
        (confirmed, now)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// The mark for the end of a period in which nothing was applied. Only a member without peers knows that the cluster
    /// had its revision until then.
    pub(crate) fn end_of_idle(&self, idle_ms: &Range<i64>) -> Option<Mark> {
        let last = self.local.filter(|last| idle_ms.contains(&last.time_ms))?;
        Some(Mark { time_ms: idle_ms.end, ..last })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn records_only_what_a_read_index_request_has_confirmed() {
        let (started, requests) = channel();
        let mut sampler = Sampler::new(Box::new(move || {
            let (confirm, response) = channel();
            started.send(confirm).unwrap();
            Some(response)
        }));
        let mut sample = |revision, time_ms| {
            sampler.sample(|| Mark { revision, time_ms }).map(|mark| (mark.revision, mark.time_ms))
        };
        let confirm = || requests.try_recv().unwrap().send(()).unwrap();
        assert_eq!(sample(7, 100), None);
        confirm();
        assert_eq!(sample(7, 200), Some((7, 100)));
        // The member is cut off, and catches up much later.
        assert_eq!([sample(7, 300), sample(7, 9000)], [None, None]);
        confirm();
        assert_eq!(sample(12, 9100), None);
        // A request fails.
        drop(requests.try_recv());
        assert_eq!(sample(12, 9200), None);
        confirm();
        assert_eq!(sample(15, 9300), Some((15, 9300)));
        assert_eq!(sampler.end_of_idle(&(9000..20_000)), None);
    }

    #[test]
    fn a_sole_member_extends_its_last_mark_to_the_end_of_an_idle_period() {
        let mut sampler = Sampler::new(Box::new(|| None));
        sampler.sample(|| Mark { revision: 7, time_ms: 5000 });
        assert_eq!(sampler.end_of_idle(&(1000..5900)), Some(Mark { revision: 7, time_ms: 5900 }));
        // The revision may have changed between the mark and the period.
        assert_eq!([sampler.end_of_idle(&(5001..5900)), sampler.end_of_idle(&(1000..5000))], [None, None]);
    }
}
