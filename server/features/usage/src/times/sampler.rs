//! Takes marks that hold for the cluster, not only for this member.
//!
//! A member that lags or is cut off keeps its revision while the cluster writes on, and it may not know that yet. Its
//! marks would claim that nothing was written. So a mark counts only after a ReadIndex request has confirmed it.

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
}

impl Sampler {
    pub(crate) fn new(read_index: ReadIndex) -> Sampler {
        Sampler { read_index, pending: None }
    }

    /// Returns the mark to record, if any, and starts the next request. `read` returns the member's own state.
    pub(crate) fn sample(&mut self, mut read: impl FnMut() -> Mark) -> Option<Mark> {
        let response = self.pending.as_ref().map(|(response, before)| (response.try_recv(), *before));
        // After the response, and before the next request.
        let now = read();
        let confirmed = match response {
            Some((Err(TryRecvError::Empty), _)) => return None,
            // Nothing was missing, so the cluster had exactly this revision then.
            Some((Ok(()), before)) if before.revision == now.revision => Some(before),
            // The revision is higher than that of the previous mark, so the time between them has no exact revision.
            Some((Ok(()), before)) => (now.time_ms - before.time_ms <= MAX_CONFIRMATION_MS).then_some(now),
            Some((Err(TryRecvError::Disconnected), _)) | None => None,
        };
        self.pending = (self.read_index)().map(|response| (response, now));
        if self.pending.is_some() { confirmed } else { Some(read()) }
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
    }
}
