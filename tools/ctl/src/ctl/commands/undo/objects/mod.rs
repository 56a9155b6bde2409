//! `undo --namespace`: brings back a deleted namespace of Kubernetes, while its controllers run.
//!
//! `deletion` finds the state before the deletion. `plan` collects the objects from the `registry`, `checks` compares
//! them with the rest of the cluster, and `order` puts them into stages. `restore` writes, and `report` prints.
//!
//! # Why controllers neither duplicate nor delete objects
//!
//! ```text
//!   Deployments, Services, ...  |  ReplicaSets, Secrets  |  Pods  |  EndpointSlices  |  check  |  the Namespace
//! ```
//!
//! - The Namespace is written last. Until then the API server rejects every creation and update in it, so a ReplicaSet
//!   that is back before its pods cannot create others.
//! - The API server does accept deletions, and the garbage collector deletes an object whose owner it has not seen. So
//!   owners come first. Each resource has its own watch, and only time orders two of them: a pause follows each stage.
//! - If a pause was too short, the check finds the deleted objects, and they are written again. Nothing can have
//!   replaced them yet.
//!
//! Values are written unchanged and under their old keys. So UIDs stay, and encrypted values need no key.
//!
//! # Why an interruption is harmless
//!
//! Without the Namespace the written objects cannot change, and the next run skips them.

mod checks;
mod deletion;
mod node_ports;
mod object;
mod order;
mod plan;
mod registry;
mod report;
mod restore;

use std::time::Duration;

use super::super::super::exit::Exit;
use super::super::super::flags::Flags;
use super::super::history::Prefix;
use super::report::Report;
use super::scope::Exclusion;
use super::source::Source;
use crate::cli::output::printable;
use plan::Plan;
use registry::Registry;

pub(super) use deletion::state_before_deletion;

/// The flags that need `--namespace`.
pub(super) const FLAGS: [&str; 4] =
    ["registry-prefix", "pause", "controllers-stopped", "trust-encryption-keys"];

const MAX_NAME_BYTES: usize = 63;

/// The namespace to restore, and how.
pub(super) struct Namespace {
    name: String,
    /// The API server's `--etcd-prefix`, with a slash at both ends.
    pub(super) root: String,
    pause: Duration,
    are_controllers_stopped: bool,
    trusts_encryption_keys: bool,
}

impl Namespace {
    pub(super) fn parse(flags: &Flags) -> Result<Namespace, Exit> {
        let of_prefix = ["exact", "expired-leases", "recreate-deleted"];
        if let Some(name) = of_prefix.into_iter().find(|name| flags.is_changed(name)) {
            return Err(Exit::bad_args(format_args!("--{name} cannot be used with --namespace")));
        }
        let name = flags.text("namespace");
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Exit::bad_args(format_args!(
                "--namespace \"{}\" is not a name of 1 to {MAX_NAME_BYTES} lowercase letters, digits and dashes",
                printable(name)
            )));
        }
        let pause = u64::try_from(flags.duration("pause"));
        Ok(Namespace {
            name: name.to_owned(),
            root: format!("/{}/", flags.text("registry-prefix").trim_matches('/')).replace("//", "/"),
            pause: Duration::from_nanos(pause.map_err(|_| Exit::bad_args("--pause must not be negative"))?),
            are_controllers_stopped: flags.bool("controllers-stopped"),
            trusts_encryption_keys: flags.bool("trust-encryption-keys"),
        })
    }

    /// The key of the Namespace object.
    pub(super) fn key(&self) -> String {
        format!("{}namespaces/{}", self.root, self.name)
    }

    /// Shows the plan, and with `--yes` applies it. `key` covers only the Namespace object.
    pub(super) fn undo(
        &self,
        key: &Prefix<'_>,
        source: &Source,
        exclusions: &[Exclusion],
        as_of: i64,
        command: &str,
        report: &mut Report,
    ) -> Result<(), Exit> {
        report.progress.line(|| "reading the namespace".to_owned());
        let earlier = Registry::earlier(key.session, &self.root, source);
        let current = Registry::current(key, &self.root)?;
        let phase = deletion::phase(self, key, &earlier, &current, as_of)?;
        let mut plan = Plan::make(self, phase, &earlier, &current, exclusions)?;
        report::planned(report, self, &plan, source, as_of, command);
        if !report.is_applying {
            return Ok(());
        }
        let revision = restore::restore(self, key, &mut plan, report)
            .map_err(|exit| Exit { text: format!("{}To continue:\n  {command}\n", exit.text), ..exit })?;
        report::applied(report, self, &plan, as_of, revision)
    }
}

/// The error for an undo that would be unsafe. `why` may contain text from the cluster.
fn rejected(why: impl std::fmt::Display) -> Exit {
    Exit::error(format_args!("{}. Nothing was changed", printable(why.to_string())))
}
