//! Tells the operator when writes have one copy, when the witness fails, and when this member refuses to lead.

use std::time::{Duration, Instant};

use features::diagnosis::WitnessState;
use server_base::admin_api::gravenpb::WitnessView;
use tracing::{error, info, warn};

/// A member that refuses may serve no client, so the end of its log must have the reason.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(30);

/// A member that returns refuses too, until it hears its leader.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// Logs each state when it begins and when it ends.
#[derive(Default)]
pub(crate) struct WitnessLog {
    /// The states that hold, each with the time of its last line.
    logged: Vec<(WitnessState, Instant)>,
    refused_since: Option<Instant>,
}

impl WitnessLog {
    /// `view` is `None` without a witness.
    pub(crate) fn observe(&mut self, view: Option<&WitnessView>, now: Instant) {
        let Some(view) = view else {
            *self = WitnessLog::default();
            return;
        };
        self.refused_since = (view.waits_for != 0).then(|| self.refused_since.unwrap_or(now));
        let mut states = WitnessState::of(view);
        if self.refused_since.is_some_and(|since| now - since < REFUSAL_DELAY) {
            states.retain(|state| *state != WitnessState::Refused);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_logged_only_if_it_lasts_and_then_repeatedly() {
        let (mut log, start) = (WitnessLog::default(), Instant::now());
        let mut last_line = |waits_for, second| {
            let view = WitnessView { waits_for, ..WitnessView::default() };
            log.observe(Some(&view), start + Duration::from_secs(second));
            log.logged.first().map(|(_, at)| (*at - start).as_secs())
        };
        assert_eq!([last_line(2, 0), last_line(0, 1), last_line(2, 2)], [None; 3]);
        assert_eq!([3, 32, 33].map(|second| last_line(2, second)), [Some(3), Some(3), Some(33)]);
    }
}
