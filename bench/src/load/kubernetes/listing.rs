//! Lists alone: each client reads all keys of the key space page by page, again and again. An operation is one page.

use super::super::plan::Plan;
use super::super::scenario::{FinishedOp, OpResult, Scenario};
use super::list::{List, PageResult, WRONG_COUNT};
use crate::client::{Client, Event, Method, Outcome};

pub(crate) struct Listing {
    /// A list before its first page.
    fresh: List,
    /// The list of each client.
    lists: Vec<List>,
    key_space: u64,
}

impl Listing {
    pub(crate) fn new(plan: &Plan, page: u32, clients: usize) -> Listing {
        let fresh = List::new(plan.key_format.prefix(plan.key_size).to_owned(), page.into());
        Listing { lists: vec![fresh.clone(); clients], fresh, key_space: plan.key_space }
    }
}

impl Scenario for Listing {
    fn kinds(&self) -> &'static [&'static str] {
        &["list page"]
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        grpc.call(connection, Method::Range, &self.lists[client].request(), client as u64);
    }

    fn on_event(&mut self, _: &mut Client, event: &Event<'_>, finished: &mut Vec<FinishedOp>) {
        let client = event.tag as usize;
        let result = match event.outcome {
            Outcome::Response(response) => match self.lists[client].page(response, 0) {
                Ok(PageResult::More) => {
                    return finished.push(FinishedOp { client, result: OpResult::Success(0) });
                }
                Ok(PageResult::End { count, .. }) if count.cast_unsigned() == self.key_space => {
                    OpResult::Success(0)
                }
                Ok(PageResult::End { .. }) => OpResult::Wrong(WRONG_COUNT),
                Err(why) => OpResult::Wrong(why),
            },
            Outcome::Failed(failure) => OpResult::Failed(failure.clone()),
            Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made"),
        };
        self.lists[client] = self.fresh.clone();
        finished.push(FinishedOp { client, result });
    }
}
