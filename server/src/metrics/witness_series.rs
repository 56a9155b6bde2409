//! `graven_witness_*`: what a member knows of its witness. A member without one has none of these.

use features::diagnosis::WitnessState::{self, Alone, Changed, Refused, Unreachable};
use server_base::admin_api::gravenpb::WitnessView;

pub(crate) fn render_witness(view: &WitnessView, text: &mut String) {
    let states = WitnessState::of(view);
    let gauge = |state| u64::from(states.contains(&state));
    for (name, value, help) in [
        (
            "alone",
            gauge(Alone),
            "Whether this member commits without its peer, so that writes have one copy.",
        ),
        ("reachable", 1 - gauge(Unreachable), "Whether this member can read and write the witness in time."),
        ("changed", gauge(Changed), "Whether this member does not trust the witness's record."),
        (
            "refused",
            gauge(Refused),
            "Whether this member may not lead, because its peer may have later writes.",
        ),
        (
            "complete_at_seconds",
            view.complete_at_ms.max(0).cast_unsigned() / 1000,
            "Without a leader, the last time at which this member is known to have had every write.",
        ),
        ("writes_total", view.writes, "Writes of this member to the witness."),
    ] {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("graven_witness_{name}");
        *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    }
}
