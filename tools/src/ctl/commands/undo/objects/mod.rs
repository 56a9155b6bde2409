//! Brings back deleted objects of Kubernetes while its controllers run: a namespace, the objects of a deletion, or both.
//!
//! `namespace` finds the state before a namespace's deletion. `plan` collects the objects from the `registry`. `checks`,
//! `allocations` and `volumes` compare them with the rest of the cluster, and `order` puts them into stages. `restore`
//! writes, and `report` prints.
//!
//! # What exit code 0 means
//!
//! - Each object that was deleted around the deletion is restored or listed: `nearby`.
//! - What a restored object refers to exists, or comes back before it: `needs`.
//! - The undo could read all that these two rules depend on: `checks::unchecked`.
//!
//! # Why controllers neither duplicate nor delete objects
//!
//! The garbage collector deletes an object whose owner is missing, and a controller creates the dependents that it
//! misses. Each resource has its own watch, and only time orders two of them: a pause follows each stage.
//!
//! ```text
//!   in a deleted namespace:   Deployments, Services  |  ReplicaSets  |  Pods  |  check  |  the Namespace
//!   elsewhere:                Secrets  |  Pods  |  ReplicaSets  |  Deployments  |  check  |  ownerReferences
//! ```
//!
//! - Without its Namespace the API server rejects every creation in a namespace, but no deletion. So owners come first,
//!   and the Namespace last.
//! - Elsewhere nothing stops a controller. So dependents come first and without their owner references, which the
//!   garbage collector then ignores. A controller adopts them when it sees their owner, and the undo links the others.
//! - If a pause was too short, the check finds the deleted objects, and they are written again.
//!
//! Values keep their keys and UIDs, so encrypted values need no key. `encrypted` handles those that are terminating.
//!
//! # Why an interruption is harmless
//!
//! The next run skips the objects that are present, and still adds their owner references.

mod allocations;
mod checks;
mod encrypted;
mod namespace;
mod nearby;
mod needs;
mod object;
mod order;
mod plan;
mod port_bitmap;
mod registry;
mod report;
mod restore;
mod volumes;

use std::time::Duration;

use namespace::Phase;
pub(super) use namespace::find_deletion;
pub(super) use nearby::Nearby;
use plan::Plan;
use registry::Registry;
use server_base::kubernetes::{Deletion, DeletionId, ObjectKey};
pub(super) use volumes::advise_on_volumes;

use super::rejected;
use super::report::Report;
use super::scope::Exclusion;
use super::source::Source;
use crate::cli::{Exit, Flag, Flags, Kind, duration, printable, write_err};
use crate::ctl::commands::history::Prefix;

pub(super) const REGISTRY_PREFIX: Flag =
    Flag::new("registry-prefix", Kind::Text("/registry"), "The --etcd-prefix of Kubernetes' API server");
/// The flags that need `--namespace` or `--deletion`.
pub(super) const FLAGS: [&str; 5] =
    ["registry-prefix", "pause", "controllers-stopped", "trust-encryption-keys", "no-backup"];

const MAX_NAME_BYTES: usize = 63;

/// The objects to restore, and how.
#[derive(Default)]
pub(super) struct Objects {
    /// All objects of this namespace, and the Namespace.
    pub(super) namespace: Option<String>,
    pub(super) deletion: Option<Deletion>,
    pub(super) nearby: Nearby,
    /// A command that takes the ID of a deletion.
    pub(super) other_undo: String,
    pub(super) as_of: i64,
    pub(super) root: String,
    pause: Duration,
    check_for: Duration,
    are_controllers_stopped: bool,
    trusts_encryption_keys: bool,
}

/// The two states that a plan for these objects compares.
#[derive(Clone, Copy)]
struct States<'a> {
    objects: &'a Objects,
    earlier: &'a Registry<'a>,
    current: &'a Registry<'a>,
}

/// The API server's `--etcd-prefix`, with a slash at both ends.
pub(super) fn root(flags: &Flags) -> String {
    format!("/{}/", flags.text("registry-prefix").trim_matches('/')).replace("//", "/")
}

/// Whether a deletion gets a plan for objects. Keys that were deleted directly in the store do if they are only objects,
/// and none is a Namespace.
pub(super) fn can_restore(deletion: &Deletion, root: &str) -> bool {
    let mut keys = deletion.objects.iter().map(|object| ObjectKey::parse(root.as_bytes(), &object.key));
    deletion.prefix.is_none()
        || (deletion.has_objects && keys.all(|key| key.is_some_and(|key| key.path != "namespaces")))
}

impl Objects {
    pub(super) fn parse(flags: &Flags) -> Result<Objects, Exit> {
        let namespace = flags.is_changed("namespace").then(|| flags.text("namespace").to_owned());
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if let Some(name) = &namespace
            && !((1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed))
        {
            return Err(Exit::bad_args(format_args!(
                "--namespace \"{}\" is not a name of 1 to {MAX_NAME_BYTES} lowercase letters, digits and dashes",
                printable(name)
            )));
        }
        Ok(Objects {
            namespace,
            root: root(flags),
            pause: duration(flags, "pause")?,
            check_for: duration(flags, "check-for")?,
            are_controllers_stopped: flags.bool("controllers-stopped"),
            trusts_encryption_keys: flags.bool("trust-encryption-keys"),
            ..Objects::default()
        })
    }

    /// The key of the Namespace object. Without a namespace it is the key of no object.
    pub(super) fn key(&self) -> String {
        format!("{}namespaces/{}", self.root, self.name())
    }

    /// Shows the plan, and with `--yes` applies it. `key` covers only [`Objects::key`].
    pub(super) fn undo(
        &self,
        key: &Prefix<'_>,
        source: &Source,
        exclusions: &[Exclusion],
        command: &str,
        report: &mut Report,
    ) -> Result<(), Exit> {
        report.progress.erase();
        advise_on_volumes(key, &self.root, report.is_json, |namespace| {
            let mut deleted = self.deletion.iter().flat_map(|deletion| &deletion.objects);
            self.namespace.as_deref() == Some(namespace)
                || deleted.any(|one| self.parse_key(&one.key).is_some_and(|key| key.namespace == namespace))
        })?;
        report.progress.line(|| "reading the objects".to_owned());
        let earlier = Registry::earlier(key.session, &self.root, source);
        let current = Registry::current(key, &self.root)?;
        let states = States { objects: self, earlier: &earlier, current: &current };
        let phase = match &self.deletion {
            _ if self.namespace.is_some() => namespace::phase(states, key)?,
            Some(deletion) if deletion.is_recreated => Phase::Restored,
            _ => Phase::Deleted,
        };
        let mut plan = Plan::make(states, phase, exclusions)?;
        let planned = report::planned(report, self, &plan, source, command);
        if !report.is_applying {
            return planned;
        }
        let revision = restore::restore(self, key, &earlier, &mut plan, report)
            .map_err(|exit| Exit { text: format!("{}To continue:\n  {command}\n", exit.text), ..exit })?;
        report::applied(report, self, &plan, revision)
    }

    /// For a deletion of plain keys.
    pub(super) fn note_other_deletions(&self, own: &Deletion, report: &mut Report) {
        let others = self.nearby.deletions().filter(|one| one.id != own.id && !one.is_recreated);
        report.progress.erase();
        write_err(&report::other_deletions(self, others.collect(), own.id.revision));
    }

    fn id(&self) -> Option<DeletionId> {
        let of_namespace = || self.nearby.removal(self.key().as_bytes())?.deletion;
        self.deletion.as_ref().map(|deletion| deletion.id).or_else(of_namespace)
    }

    fn parse_key<'k>(&self, key: &'k [u8]) -> Option<ObjectKey<'k>> {
        ObjectKey::parse(self.root.as_bytes(), key)
    }

    /// Of the namespace. Empty without one.
    fn name(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    /// Such as `namespace shop`.
    fn title(&self) -> String {
        match (&self.namespace, &self.deletion) {
            (None, Some(deletion)) => printable(deletion.title()),
            _ => format!("namespace {}", self.name()),
        }
    }
}
