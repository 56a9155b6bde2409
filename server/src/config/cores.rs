//! The number of cores: `--cores`, or else `GOMAXPROCS`, or else the machine's.

use base::threads::CoreCount;

use super::command_line::Flags;
use super::{ConfigError, at_least_one};

pub(super) fn from_flags(flags: &Flags) -> Result<CoreCount, ConfigError> {
    if flags.is_given("cores") {
        at_least_one(flags, "cores")?;
    }
    Ok(flags.cores().unwrap_or_else(CoreCount::detected))
}

/// The most cores that event loops may use. A CPU quota can be raised while the member runs, so only the affinity bounds
/// the machine's count. The loops check the quota whenever they would grow.
pub(super) fn for_loops(flags: &Flags, cores: CoreCount) -> CoreCount {
    if flags.cores().is_some() {
        return cores;
    }
    let in_affinity = rustix::thread::sched_getaffinity(None).map_or(0, |set| set.count() as usize);
    CoreCount::new(in_affinity.max(cores.get())).unwrap_or(cores)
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

#[cfg(test)]
mod tests {
    use super::super::Parsed;
    use super::*;

    /// The result if a CPU quota allows one core at the start.
    fn loop_cores(flag: Option<&str>, go_max_procs: Option<&str>) -> usize {
        let variable = go_max_procs.map(|value| (CoreCount::VARIABLE.to_owned(), value.to_owned()));
        let parsed = Flags::parse(flag.map(str::to_owned), variable).unwrap();
        let Parsed::Run(flags) = parsed else { panic!("unexpected --help") };
        for_loops(&flags, CoreCount::new(1).unwrap()).get()
    }

    #[test]
    fn only_a_given_count_keeps_the_loops_below_the_affinity() {
        let in_affinity = rustix::thread::sched_getaffinity(None).unwrap().count() as usize;
        assert_eq!(loop_cores(None, None), in_affinity);
        assert_eq!(loop_cores(Some("--cores=1"), None), 1);
        assert_eq!(loop_cores(None, Some("1")), 1);
    }
}
