//! Divides the CPUs between a compared server and its load.

use std::collections::BTreeSet;
use std::fs;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::error::{Error, Result};

/// The CPUs of one turn with `--cores`. The client runs on those that the server does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cores {
    pub(super) server: Vec<usize>,
    /// The same as `server` if that has all CPUs.
    pub(super) client: Vec<usize>,
    pub(super) client_threads: usize,
}

impl Cores {
    /// One value for each of `counts`. Without counts: the powers of two up to half of the CPUs, and all CPUs.
    pub(super) fn for_counts(counts: &[u16]) -> Result<Vec<Cores>> {
        let mut cpus = allowed()?;
        // The hardware threads of one core stay together, so that the client does not slow down the server's cores.
        cpus.sort_by_cached_key(|cpu| first_sibling(*cpu).unwrap_or(*cpu));
        Cores::split(&cpus, counts)
    }

    pub(super) fn split(cpus: &[usize], counts: &[u16]) -> Result<Vec<Cores>> {
        let mut counts = BTreeSet::from_iter(counts.iter().copied().map(usize::from));
        if counts.is_empty() {
            let powers = (0..).map(|shift| 1_usize << shift).take_while(|count| *count <= cpus.len() / 2);
            counts.extend(powers.chain([cpus.len()]));
        }
        let cores = |count: usize| {
            let too_many =
                || Error::Usage(format!("--cores {count}: this process may use only {}", cpus.len()));
            let (server, others) = cpus.split_at_checked(count).ok_or_else(too_many)?;
            // A get costs the client more CPU time than the server.
            let (client, threads) = match others {
                [] => (cpus, (count / 2).max(1)),
                _ => (others, others.len().min(2 * count)),
            };
            Ok(Cores { server: server.to_vec(), client: client.to_vec(), client_threads: threads })
        };
        counts.into_iter().map(cores).collect()
    }

    /// `1 core`, or `8 cores, shared` if the client runs on them too.
    pub(super) fn label(&self) -> String {
        let plural = if self.server.len() == 1 { "" } else { "s" };
        let shared = if self.server == self.client { ", shared" } else { "" };
        format!("{} core{plural}{shared}", self.server.len())
    }
}

/// Confines this thread until it is dropped. Threads and processes that it starts meanwhile inherit its CPUs.
pub(super) struct Affinity {
    before: Vec<usize>,
}

impl Affinity {
    pub(super) fn set(cpus: &[usize]) -> Result<Affinity> {
        let before = allowed()?;
        confine(cpus)?;
        Ok(Affinity { before })
    }
}

impl Drop for Affinity {
    fn drop(&mut self) {
        // The next turn sets its own CPUs, and reports an error then.
        let _ = confine(&self.before);
    }
}

fn allowed() -> Result<Vec<usize>> {
    let set = sched_getaffinity(None).map_err(failed)?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect())
}

fn confine(cpus: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    sched_setaffinity(None, &set).map_err(failed)
}

fn failed(error: rustix::io::Errno) -> Error {
    Error::Usage(format!("--cores: cannot choose the CPUs of a thread: {error}"))
}

fn first_sibling(cpu: usize) -> Option<usize> {
    let list =
        fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")).ok()?;
    list.trim().split([',', '-']).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(cpus: usize, counts: &[u16]) -> Result<Vec<(usize, usize, usize)>> {
        let all = Cores::split(&Vec::from_iter(0..cpus), counts)?;
        Ok(all.iter().map(|one| (one.server.len(), one.client.len(), one.client_threads)).collect())
    }

    #[test]
    fn the_client_gets_the_other_cores() {
        assert_eq!(split(1, &[]).unwrap(), [(1, 1, 1)]);
        assert_eq!(split(2, &[]).unwrap(), [(1, 1, 1), (2, 2, 1)]);
        assert_eq!(split(12, &[]).unwrap(), [(1, 11, 2), (2, 10, 4), (4, 8, 8), (12, 12, 6)]);
        assert_eq!(split(12, &[9, 3, 9]).unwrap(), [(3, 9, 6), (9, 3, 3)]);
        assert!(split(2, &[3]).is_err_and(|error| error.to_string().contains("only 2")));
    }

    #[test]
    fn new_threads_inherit_the_cpus_until_the_end() {
        let all = allowed().unwrap();
        let affinity = Affinity::set(&all[..1]).unwrap();
        assert_eq!(std::thread::spawn(|| allowed().unwrap()).join().unwrap(), all[..1]);
        drop(affinity);
        assert_eq!(allowed().unwrap(), all);
    }
}
