//! `-w simple`: plain lines for people and shell scripts.

use api::etcdserverpb as pb;
use api::etcdserverpb::response_op::Response;
use api::mvccpb::KeyValue;

use super::{Health, Output, Shown, Style, access, alarm_name, cells};
use crate::cli::write_err;

/// Unhealthy endpoints go to stderr.
pub(super) fn render(style: Style, output: &Output) -> Vec<u8> {
    let mut lines = Lines { style, out: Vec::new() };
    match output {
        Output::Get(response) => lines.get(response),
        Output::Put(response) => lines.put(response),
        Output::Del(response) => lines.del(response),
        Output::Txn(response) => lines.txn(response),
        Output::Watch(response) => lines.watch(response),
        Output::Grant(response) => {
            lines.line(format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl));
        }
        Output::Revoke { id, .. } => lines.line(format!("lease {id:016x} revoked")),
        Output::KeepAlive(response) => {
            lines.line(format!("lease {:016x} keepalived with TTL({})", response.id, response.ttl));
        }
        Output::TimeToLive { response, keys } => lines.time_to_live(response, *keys),
        Output::Leases(response) => {
            lines.line(format!("found {} leases", response.leases.len()));
            response.leases.iter().for_each(|lease| lines.line(format!("{:016x}", lease.id)));
        }
        Output::Cluster { message, .. } => lines.line(message),
        Output::Access(output) => lines.out = access::simple(style, output),
        Output::MemberList(_) | Output::Status(_) | Output::HashKv(_) => {
            cells::of(output).unwrap_or_default().1.iter().for_each(|row| lines.line(row.join(", ")));
        }
        // etcdctl prints one or two spaces between the fields, depending on its build.
        Output::Alarms(response) => response.alarms.iter().for_each(|alarm| {
            let member = match alarm.member_id {
                0 => String::new(),
                id => format!("memberID:{id} "),
            };
            lines.line(format!("{member}alarm:{}", alarm_name(alarm.alarm)));
        }),
        Output::Health(all) => {
            for Health { endpoint, took, error } in all {
                if error.is_empty() {
                    lines.line(format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took}"
                    ));
                } else {
                    write_err(&format!("{endpoint} is unhealthy: failed to commit proposal: {error}\n"));
                }
            }
        }
    }
    lines.out
}

struct Lines {
    style: Style,
    out: Vec<u8>,
}

impl Lines {
    fn line(&mut self, text: impl AsRef<[u8]>) {
        self.out.extend_from_slice(text.as_ref());
        self.out.push(b'\n');
    }

    fn kv(&mut self, kv: &KeyValue) {
        let parts: &[&[u8]] = match self.style.shown {
            Shown::KeysAndValues => &[&kv.key, &kv.value],
            Shown::Bytes if !self.style.hex => {
                self.out.extend_from_slice(&kv.value);
                return;
            }
            Shown::Values | Shown::Bytes => &[&kv.value],
        };
        for part in parts {
            if self.style.hex {
                let hex: String = part.iter().map(|byte| format!("\\x{byte:02x}")).collect();
                self.line(hex);
            } else {
                self.line(part);
            }
        }
    }

    fn get(&mut self, response: &pb::RangeResponse) {
        response.kvs.iter().for_each(|kv| self.kv(kv));
    }

    fn put(&mut self, response: &pb::PutResponse) {
        self.line("OK");
        response.prev_kv.iter().for_each(|kv| self.kv(kv));
    }

    fn del(&mut self, response: &pb::DeleteRangeResponse) {
        self.line(response.deleted.to_string());
        response.prev_kvs.iter().for_each(|kv| self.kv(kv));
    }

    fn txn(&mut self, response: &pb::TxnResponse) {
        self.line(if response.succeeded { "SUCCESS" } else { "FAILURE" });
        for op in &response.responses {
            self.line("");
            match &op.response {
                Some(Response::ResponseRange(response)) => self.get(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.del(response),
                Some(Response::ResponseTxn(_)) | None => self.line(format!("unexpected response {op:?}")),
            }
        }
    }

    fn watch(&mut self, response: &pb::WatchResponse) {
        for event in &response.events {
            self.line(event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| self.kv(kv));
            self.kv(&event.kv.clone().unwrap_or_default());
        }
    }

    fn time_to_live(&mut self, response: &pb::LeaseTimeToLiveResponse, keys: bool) {
        let pb::LeaseTimeToLiveResponse { id, granted_ttl, ttl, .. } = *response;
        if granted_ttl == 0 && ttl == -1 {
            return self.line(format!("lease {id:016x} already expired"));
        }
        let mut line =
            format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)").into_bytes();
        if keys {
            line.extend_from_slice(b", attached keys([");
            line.extend_from_slice(&response.keys.join(&b' '));
            line.extend_from_slice(b"])");
        }
        self.line(line);
    }
}
