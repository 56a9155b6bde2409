//! Exit codes.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The disk is fit, or a command without a verdict succeeded.
    Fit = 0,
    Unfit = 1,
    CouldNotTell = 2,
    /// A signal stopped the run before the verdict. This is the shell's exit code for SIGINT.
    Interrupted = 130,
}
