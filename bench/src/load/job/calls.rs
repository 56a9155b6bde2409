//! Executes a job's operations on a cluster. A batch is a transaction.

use api::etcdserverpb::response_op::Response;
use api::etcdserverpb::{RangeResponse, TxnResponse};
use api::mvccpb::KeyValue;
use prost::Message;
use rand_chacha::ChaCha8Rng;

use super::{Action, Found, Job, Operation, Scan};
use crate::client::{Client, Event, Method, Outcome};
use crate::load::response;
use crate::load::scenario::{FinishedOp, OpResult, Scenario};
use crate::load::workload::{MALFORMED, Violation, check_write, encode};

/// etcd's default for `--max-txn-ops`.
pub(in crate::load) const MAX_BATCH: usize = 128;

pub(in crate::load) struct JobCalls {
    job: Job,
    random: ChaCha8Rng,
    /// That of each client.
    operations: Vec<Operation>,
    /// They are repeated first, because later keys count as inserted only after them.
    failed_inserts: Vec<Operation>,
    message: Vec<u8>,
}

impl JobCalls {
    pub(in crate::load) fn new(job: &Job, random: ChaCha8Rng, clients: usize) -> JobCalls {
        JobCalls {
            job: job.clone(),
            random,
            operations: vec![Operation::default(); clients],
            failed_inserts: Vec::new(),
            message: Vec::new(),
        }
    }

    /// Encodes the next operation of the first client, which is a single call.
    pub(in crate::load) fn encode_next(&mut self, message: &mut Vec<u8>) {
        self.job.next(&mut self.random, &mut self.operations[0]);
        encode_call(&self.job, &self.operations[0], message);
    }

    fn send(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        self.message.clear();
        let method = encode_call(&self.job, &self.operations[client], &mut self.message);
        grpc.call(connection, method, &self.message, client as u64);
    }

    /// Returns whether the operation has another call.
    fn check(&mut self, client: usize, response: &[u8]) -> Result<bool, Violation> {
        let (job, operation) = (&self.job, &mut self.operations[client]);
        if operation.reads == 0 {
            job.acknowledge(operation, check_write(response::revision(response).map_err(|_| MALFORMED)?, 0)?);
            return Ok(false);
        }
        let ranges = if operation.keys.len() == 1 {
            vec![RangeResponse::decode(response).map_err(|_| MALFORMED)?]
        } else {
            let range = |response| {
                if let Some(Response::ResponseRange(range)) = response { Some(range) } else { None }
            };
            let responses = TxnResponse::decode(response).map_err(|_| MALFORMED)?.responses;
            responses.into_iter().filter_map(|it| range(it.response)).collect()
        };
        if operation.action == Action::Scan {
            let mut scan = Scan::default();
            ranges[0].kvs.iter().try_for_each(|kv| scan.add(job, operation, found(kv)))?;
            scan.finish(job, operation)?;
        } else {
            let first = |index: usize| ranges.get(index)?.kvs.first().map(found);
            (0..operation.keys.len()).try_for_each(|index| job.verify(operation, index, first(index)))?;
        }
        operation.reads -= 1;
        Ok(operation.writes())
    }
}

fn found(kv: &KeyValue) -> Found<'_> {
    Found { key: &kv.key, value: &kv.value, revision: Some(kv.mod_revision) }
}

/// Appends the request of the operation's next call.
fn encode_call(job: &Job, operation: &Operation, message: &mut Vec<u8>) -> Method {
    let (keys, is_read) = (&operation.keys, operation.reads > 0);
    let request = |index: usize, out: &mut Vec<u8>| {
        if is_read {
            encode::bytes(1, &keys[index], out)
        } else {
            encode::put(&keys[index], &operation.values[index], out)
        }
    };
    if operation.action == Action::Scan {
        let (start, end) = job.bounds(operation);
        encode::bytes(1, start, message);
        encode::bytes(2, end, message);
        encode::number(3, operation.limit, message);
        return Method::Range;
    }
    if keys.len() == 1 {
        request(0, message);
        return if is_read { Method::Range } else { Method::Put };
    }
    // A transaction must not put a key twice.
    for index in (0..keys.len()).filter(|index| is_read || !keys[..*index].contains(&keys[*index])) {
        let (mut inner, mut request_op) = (Vec::new(), Vec::new());
        request(index, &mut inner);
        encode::bytes(if is_read { 1 } else { 2 }, &inner, &mut request_op);
        encode::bytes(2, &request_op, message);
    }
    Method::Txn
}

impl Scenario for JobCalls {
    fn kinds(&self) -> &'static [&'static str] {
        self.job.names
    }

    fn begin(&mut self, grpc: &mut Client, connection: usize, client: usize) {
        match self.failed_inserts.pop() {
            Some(insert) => self.operations[client] = insert,
            None => _ = self.job.next(&mut self.random, &mut self.operations[client]),
        }
        self.send(grpc, connection, client);
    }

    fn on_event(&mut self, grpc: &mut Client, event: &Event<'_>, finished: &mut Vec<FinishedOp>) {
        let client = event.tag as usize;
        let result = match event.outcome {
            Outcome::Response(response) => match self.check(client, response) {
                Ok(true) => return self.send(grpc, event.connection, client),
                Ok(false) => OpResult::Success(self.operations[client].action as usize),
                Err(why) => OpResult::Wrong(why),
            },
            Outcome::Failed(failure) => {
                if self.operations[client].action == Action::Insert {
                    self.failed_inserts.push(std::mem::take(&mut self.operations[client]));
                }
                OpResult::Failed(failure.clone())
            }
            Outcome::Message(_) | Outcome::Ended => unreachable!("only unary calls are made"),
        };
        finished.push(FinishedOp { client, result });
    }
}
