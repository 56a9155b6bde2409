//! `-w protobuf`: only the encoded message.

use prost::Message;

use super::{ClusterChange, Format, Output, access, pb};
use crate::cli::{Code, Exit};

/// For lease responses, etcdctl encodes only the header, so this does too.
pub(super) fn render(output: &Output) -> Result<Vec<u8>, Exit> {
    let header = |header: &Option<pb::ResponseHeader>| header.unwrap_or_default().encode_to_vec();
    Ok(match output {
        Output::Get(response) => response.encode_to_vec(),
        Output::Put(response) => response.encode_to_vec(),
        Output::Del(response) => response.encode_to_vec(),
        Output::Txn(response) => response.encode_to_vec(),
        Output::Watch(report) => pb::WatchResponse {
            header: report.header,
            events: report.events.clone().unwrap_or_default(),
            compact_revision: report.compact_revision,
            canceled: report.canceled,
            ..Default::default()
        }
        .encode_to_vec(),
        Output::Grant(response) => header(&response.header),
        Output::KeepAlive(response) => header(&response.header),
        Output::TimeToLive { response, .. } => header(&response.header),
        Output::Leases(response) => header(&response.header),
        Output::MemberList(response) => response.encode_to_vec(),
        Output::Alarms(response) => response.encode_to_vec(),
        Output::Cluster { change, .. } => match change {
            ClusterChange::Added(response) => response.encode_to_vec(),
            ClusterChange::Members(response) => response.encode_to_vec(),
            ClusterChange::LeaderMoved(response) => response.encode_to_vec(),
            ClusterChange::Downgrade(response) => response.encode_to_vec(),
        },
        Output::Access(output) => access::protobuf(output),
        Output::Revoke { .. } => {
            return Err(Exit::new(
                Code::BadFeature,
                "marshal unsupported for type *clientv3.LeaseRevokeResponse",
            ));
        }
        Output::Health(_) | Output::Status(_) | Output::HashKv(_) => {
            return Err(Format::Protobuf.unsupported());
        }
    })
}
