//! Exit codes.

use std::process::ExitCode;

use bench::measure;

/// The shell's exit code for SIGINT.
const INTERRUPTED: u8 = 130;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The disk is fit, or a command without a verdict succeeded.
    Fit,
    Unfit,
    /// A signal stopped the run before the verdict.
    Interrupted,
    CouldNotTell,
}

impl Outcome {
    pub(crate) fn exit_code(self) -> ExitCode {
        ExitCode::from(match self {
            Outcome::Fit => 0,
            Outcome::Unfit => 1,
            Outcome::CouldNotTell => 2,
            Outcome::Interrupted => INTERRUPTED,
        })
    }
}

/// Exit code 1 is reserved for an unfit disk, so every error except an interruption gives 2.
pub(crate) fn for_error(error: &measure::Error) -> ExitCode {
    match error {
        measure::Error::Interrupted => Outcome::Interrupted.exit_code(),
        _ => Outcome::CouldNotTell.exit_code(),
    }
}
