//! The keys that an undo covers: a prefix, one key, a namespace of Kubernetes or a deletion, less the exclusions.

use server_base::kubernetes::DeletionId;

use super::objects::{self, Objects};
use crate::cli::{Exit, Invocation, printable};
use crate::ctl::range::Extent;

pub(super) struct Scope {
    /// The prefix, the one key, or the key of the Namespace object.
    pub(super) key: Vec<u8>,
    pub(super) extent: Extent<'static>,
    /// With `--namespace` or `--deletion`.
    pub(super) objects: Option<Objects>,
    pub(super) deletion: Option<DeletionId>,
    pub(super) exclusions: Vec<Exclusion>,
}

/// One value of `--exclude`. `/a/b` matches that key and the keys below `/a/b/`. `/a/b*` matches `/a/bc` too.
pub(super) struct Exclusion(pub(super) String);

impl Scope {
    pub(super) fn parse(invocation: &Invocation<'_>) -> Result<Scope, Exit> {
        let flags = &invocation.flags;
        let patterns = flags.list("exclude");
        // It may come from an unset variable of a script.
        if flags.is_changed("exclude") && (patterns.is_empty() || patterns.iter().any(String::is_empty)) {
            return Err(Exit::bad_args("--exclude must not be empty"));
        }
        let exclusions: Vec<Exclusion> = patterns.iter().cloned().map(Exclusion).collect();
        let reject_with = |own: &str, others: &[&str]| match others.iter().find(|name| flags.is_changed(name))
        {
            Some(name) => Err(Exit::bad_args(format_args!("--{name} cannot be used with --{own}"))),
            None => Ok(()),
        };
        if flags.is_changed("deletion") && invocation.args.len() <= 1 {
            reject_with(
                "deletion",
                &["namespace", "to-revision", "to-time", "snapshot", "exact", "allow-other-cluster"],
            )?;
            let text = flags.text("deletion");
            let id = text
                .parse()
                .map_err(|why| Exit::bad_args(format_args!("--deletion \"{}\" is {why}", printable(text))))?;
            let (key, objects) = (invocation.args.concat(), Some(Objects::parse(flags)?));
            return Ok(Scope { key, extent: Extent::Prefix, objects, deletion: Some(id), exclusions });
        }
        let key = match (&invocation.args[..], flags.is_changed("namespace")) {
            ([key], false) => key.clone(),
            ([], true) => {
                reject_with("namespace", &["exact", "expired-leases", "recreate-deleted"])?;
                let objects = Objects::parse(flags)?;
                let (key, objects) = (objects.key().into_bytes(), Some(objects));
                return Ok(Scope { key, extent: Extent::One, objects, deletion: None, exclusions });
            }
            ([], false) if flags.is_changed("key") => {
                return Err(Exit::bad_args(
                    "undo takes one prefix. --key names the TLS key file; to undo one key, use `undo <key> --exact`",
                ));
            }
            _ => {
                return Err(Exit::bad_args(
                    "undo takes one prefix, one key with --exact, --namespace or --deletion",
                ));
            }
        };
        if let Some(name) = objects::FLAGS.into_iter().find(|name| flags.is_changed(name)) {
            return Err(Exit::bad_args(format_args!("--{name} needs --namespace or --deletion")));
        }
        if flags.bool("exact") && (key.is_empty() || !exclusions.is_empty()) {
            return Err(Exit::bad_args("--exact needs a key that is not empty, and takes no --exclude"));
        }
        if let Some(outside) = patterns.iter().find(|pattern| !pattern.as_bytes().starts_with(&key)) {
            let (outside, key) = (printable(outside), printable(&key));
            return Err(Exit::bad_args(format_args!("--exclude {outside} is not below the prefix {key}")));
        }
        let extent = if flags.bool("exact") { Extent::One } else { Extent::Prefix };
        Ok(Scope { key, extent, objects: None, deletion: None, exclusions })
    }
}

impl Exclusion {
    pub(super) fn matches(&self, key: &[u8]) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix.as_bytes()),
            None => key
                .strip_prefix(self.0.as_bytes())
                .is_some_and(|rest| self.0.ends_with('/') || matches!(rest, [] | [b'/', ..])),
        }
    }
}
