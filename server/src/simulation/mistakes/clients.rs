//! Clients that put a new key with each write, and read all keys.

use std::sync::Arc;

use api::etcdserverpb::{PutResponse, RangeRequest, RangeResponse};
use bytes::BytesMut;
use net::front;
use net::front::grpc::{Call, CallId, CallTimer, Frame, Metadata, Method, Outcome, Services as _, Status};
use net::front::loops::LoopId;
use prost::Message;

use super::machines::Site;
use crate::config::HttpOptions;
use crate::services::Router;
use crate::simulation::process::Process;
use crate::simulation::scenario_clients::put_request;

const PREFIX: &[u8] = b"write-";
const DIGITS: usize = 6;

pub(super) fn key_of(write: u64) -> String {
    format!("{}{write:0DIGITS$}", PREFIX.escape_ascii())
}

/// The number of the write that has put this key.
pub(super) fn write_of(key: &[u8]) -> u64 {
    write_in(key).expect("only clients put keys")
}

/// The number of the write in a log entry, if it has one.
pub(super) fn write_in(bytes: &[u8]) -> Option<u64> {
    let key = bytes.windows(PREFIX.len() + DIGITS).find(|window| window.starts_with(PREFIX))?;
    str::from_utf8(&key[PREFIX.len()..]).ok()?.parse().ok()
}

fn router(process: &Process) -> Router {
    Router::new(Arc::clone(&process.member), HttpOptions::default())
}

impl Site {
    pub(super) fn put(&mut self, machine: usize) {
        self.call(machine, Method::Put, &put_request(&key_of(self.calls.len() as u64), "value"));
    }

    pub(super) fn read(&mut self, machine: usize) {
        let all =
            RangeRequest { key: "a".into(), range_end: "z".into(), keys_only: true, ..Default::default() };
        self.call(machine, Method::Range, &all);
    }

    pub(super) fn call(&mut self, machine: usize, method: Method, request: &impl Message) {
        let host = &self.machines[machine].host;
        let Some(process) = &host.process else { return };
        if let Some(recoveries) = &mut self.recoveries {
            // A member serves once it has published itself.
            if process.member.members().get().member(host.id).is_none_or(|own| own.name.is_empty()) {
                return;
            }
            recoveries.on_call(self.calls.len() as u64, host.cluster_id);
        }
        let id = front::testing::call(self.calls.len() as u32);
        self.calls.push((id, method));
        let call = Call {
            method,
            id,
            metadata: &Metadata::default(),
            common_name: None,
            address: None,
            now: host.clock()(),
            alone: false,
            laps: &CallTimer::default(),
            buffer: &mut BytesMut::new(),
        };
        if let Outcome::Ready(result) = router(process).unary(call, request.encode_to_vec().into()) {
            self.on_result(machine, id, result);
        }
    }

    pub(super) fn collect_results(&mut self, machine: usize) {
        let Some(process) = &self.machines[machine].host.process else { return };
        router(process).drain_posts(LoopId(0), &mut bytes::BytesMut::new());
        for (id, result) in front::testing::take_completions(&process.shared.loops) {
            self.on_result(machine, id, result);
        }
    }

    fn on_result(&mut self, machine: usize, id: CallId, result: Result<Frame, Status>) {
        let (Some(number), Ok(response)) = (self.calls.iter().rposition(|call| call.0 == id), result) else {
            return;
        };
        if self.calls[number].1 == Method::Put {
            self.acknowledged.insert(number as u64);
            if let Some(recoveries) = &mut self.recoveries {
                recoveries.on_write(
                    number as u64,
                    PutResponse::decode(response.message()).unwrap().header.unwrap(),
                );
            }
            return self.count("acknowledged writes");
        }
        let is_read = self.calls[number].1 == Method::Range;
        let Some(status) = self.machines[machine].host.status().filter(|_| is_read) else { return };
        let (leader, applied) = (self.process_of(status.leader()), status.applied());
        // A sole member asks nobody, so its copy is another cluster.
        let is_sole = self.members_at(machine).is_some_and(|members| members.len() == 1);
        if is_sole && status.is_leader() && leader != Some(machine) {
            return self.count("reads at a sole member's copy");
        }
        let leader = leader.filter(|leader| self.have_one_cluster(machine, *leader));
        let leader = leader.and_then(|leader| self.machines[leader].host.process.as_ref());
        let Some(leader) = leader.filter(|leader| leader.stepper.status.is_leader()) else { return };
        let view = leader.member.reader().view();
        // A follower may apply an entry of the leader's log before the leader does.
        let is_ahead = (view.applied().index + 1..=leader.stepper.status.last_index()).contains(&applied);
        for kv in RangeResponse::decode(response.message()).unwrap().kvs {
            if is_ahead && kv.mod_revision > view.revision() {
                continue;
            }
            let at_leader = view.get(&kv.key, view.revision()).unwrap().map(|item| item.head.modified);
            assert_eq!(
                at_leader,
                Some(kv.mod_revision),
                "machine {machine} serves {:?} that its leader lacks",
                kv.key
            );
        }
        self.count("reads compared");
    }
}
