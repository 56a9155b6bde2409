//! The number of cores: `--cores`, or else `GOMAXPROCS`, or else the machine's.

use threads::CoreCount;

use super::command_line::Flags;
use super::{ConfigError, at_least_one};

pub(super) fn from_flags(flags: &Flags) -> Result<CoreCount, ConfigError> {
    if flags.is_given("cores") {
        at_least_one(flags, "cores")?;
    }
    Ok(flags.cores().unwrap_or_else(CoreCount::detected))
}

impl Flags {
    /// The count that replaces the machine's, if any.
    pub(crate) fn cores(&self) -> Option<CoreCount> {
        CoreCount::new(usize::try_from(self.uint("cores")).unwrap_or(usize::MAX)).or(self.go_max_procs)
    }

    pub(super) fn read_go_max_procs(&mut self, environment: &[(String, String)]) {
        let variable = environment.iter().find(|(name, _)| name == CoreCount::VARIABLE);
        self.go_max_procs = variable.and_then(|(_, value)| CoreCount::from_variable(value));
    }
}
