//! `-w table`: supported for members and endpoints, one row each.

use super::super::exit::Exit;
use super::{Format, Output, cells};
use crate::cli::table::draw;

pub(super) fn render(output: &Output) -> Result<Vec<u8>, Exit> {
    let (head, rows): (Vec<&str>, Vec<Vec<String>>) = match output {
        Output::MemberList(response) => {
            (cells::MEMBER.to_vec(), response.members.iter().map(cells::member).collect())
        }
        Output::Health(all) => (cells::HEALTH.to_vec(), all.iter().map(cells::health).collect()),
        Output::Status(all) => cells::statuses(all),
        Output::HashKv(all) => {
            (cells::HASH_KV.to_vec(), all.iter().map(|(e, h)| cells::hash_kv(e, h)).collect())
        }
        _ => return Err(Format::Table.unsupported()),
    };
    Ok(draw(&head, &rows).into_bytes())
}
