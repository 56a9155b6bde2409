//! Sends the twin run's requests to a single server, to give it a history.
//!
//! Reads are omitted, also inside txns: they change nothing, and an unknown sort target crashes etcd 3.5.

use anyhow::ensure;
use api::etcdserverpb::alarm_request::AlarmAction;
use api::etcdserverpb::request_op::Request as Op;
use api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, TxnRequest};
use tonic::Code;

use super::endpoint::Endpoint;
use super::generator::{Generator, KnownState};
use super::request::{Request, Response};

/// Sends this many requests, except watches, to an empty server. Returns how many were rejected.
pub async fn populate(endpoint: &str, seed: u64, requests: usize) -> anyhow::Result<usize> {
    let mut endpoint = Endpoint::connect(endpoint, &[]).await?;
    let mut known = KnownState { compacted: -1, ..KnownState::default() };
    let mut generator = Generator::new(seed);
    let mut rejected = 0;
    for _ in 0..requests {
        let steps = match generator.next(&known) {
            Request::Watch(..) | Request::CancelWatch(..) | Request::Progress => continue,
            Request::UnderAlarms(mut alarms, requests) => {
                // An unknown alarm type crashes etcd 3.5.
                alarms.retain(|alarm| alarm.alarm <= AlarmType::Corrupt as i32);
                let changes = |action: AlarmAction| {
                    let action = action as i32;
                    let request =
                        |it: &AlarmMember| AlarmRequest { action, member_id: it.member_id, alarm: it.alarm };
                    alarms.iter().map(request).map(Request::Alarm).collect::<Vec<_>>()
                };
                [changes(AlarmAction::Activate), requests, changes(AlarmAction::Deactivate)].concat()
            }
            request => vec![request],
        };
        for mut request in steps {
            match &mut request {
                Request::Range(_) | Request::RangeStream(_) => continue,
                Request::Txn(txn) => without_reads(txn),
                _ => {}
            }
            let response = endpoint.response(&request).await?;
            let is_gone =
                matches!(&response, Response::Rejected(code, _) if *code == Code::Unavailable as i32);
            ensure!(!is_gone, "the server has ended: {response:?} to {request:?}");
            known.update(&request, &response);
            rejected += usize::from(matches!(response, Response::Rejected(..)));
        }
    }
    Ok(rejected)
}

fn without_reads(txn: &mut TxnRequest) {
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain(|op| !matches!(op.request, Some(Op::RequestRange(_))));
        for op in branch {
            if let Some(Op::RequestTxn(nested)) = &mut op.request {
                without_reads(nested);
            }
        }
    }
}
