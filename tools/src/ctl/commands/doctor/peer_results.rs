//! Prints what the probe of each member has found.

use features::diagnosis::{PeerProbe, display_name};
use server_base::admin_api::gravenpb::MemberReport;

use crate::cli::output::printable;

/// A line for each member. Empty if all respond, because the table then describes them.
pub(super) fn text(members: &[MemberReport]) -> String {
    if members.iter().all(|member| member.error.is_empty()) {
        return String::new();
    }
    let mut out = "\n".to_owned();
    for member in members {
        let result = match PeerProbe::of(member) {
            Some(probe) => probe.to_string(),
            None => member.error.clone(),
        };
        out += &printable(format!("Member {}: {result}", display_name(member)));
        out += "\n";
    }
    out
}

/// `None` if no member of this release has probed it.
pub(super) fn code(member: &MemberReport) -> Option<&'static str> {
    PeerProbe::of(member).map(|probe| probe.code())
}
