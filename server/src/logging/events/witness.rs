//! Tells the operator when writes have one copy, when the witness fails, and when this member refuses to lead.

use std::time::{Duration, Instant};

use admin_api::gravenpb::WitnessView;
use diagnosis::WitnessState;
use tracing::{error, info, warn};

/// A member that refuses may serve no client, so the end of its log must have the reason.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// Logs each state when it begins and when it ends.
#[derive(Default)]
pub(crate) struct WitnessLog {
    /// The states that hold, each with the time of its last line.
    logged: Vec<(WitnessState, Instant)>,
}

impl WitnessLog {
    /// `view` is `None` without a witness.
    pub(crate) fn observe(&mut self, view: Option<&WitnessView>, now: Instant) {
        let Some(view) = view else { return self.logged.clear() };
        let states = WitnessState::of(view);
        for (ended, _) in self.logged.extract_if(.., |(state, _)| !states.contains(state)) {
            let message = match ended {
                WitnessState::Alone => "this member is no longer alone",
                WitnessState::Refused => "this member no longer waits for the other member",
                WitnessState::Unreachable => "the witness responds again",
                WitnessState::Changed if states.contains(&WitnessState::Unreachable) => continue,
                WitnessState::Changed => "the witness's record is trusted again",
            };
            info!("{message}");
        }
        self.logged.retain(|(state, at)| *state != WitnessState::Refused || now - *at < REFUSAL_INTERVAL);
        for state in states {
            if self.logged.iter().any(|(logged, _)| *logged == state) {
                continue;
            }
            self.logged.push((state, now));
            let (cause, remedy) = (state.cause(view), state.remedy(view));
            if state == WitnessState::Changed {
                error!(remedy, "{cause}");
            } else {
                warn!(remedy, "{cause}");
            }
        }
    }
}
