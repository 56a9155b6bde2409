//! Builds the shell command that applies a plan: this command line, with the plan's revisions and cluster.

use server_base::kubernetes::DeletionId;

use super::identity::Identity;
use super::search::BACKUP_FLAGS;
use super::source::{Origin, Source};
use crate::cli::{Flags, Invocation, printable};

/// The plan replaces these flags, or they are secret.
const LEFT_OUT: [&str; 15] = [
    "namespace",
    "deletion",
    "backup-url",
    "backup-key-file",
    "backup-ca-file",
    "to-revision",
    "to-time",
    "as-of",
    "expect-cluster",
    "yes",
    "history",
    "ignore-clock-jumps",
    "password",
    "auth-jwt-token",
    "debug",
];

pub(super) struct Rerun {
    program: &'static str,
    /// `None` if the command has no argument.
    prefix: Option<Vec<u8>>,
    /// Each after a space.
    flags: Vec<String>,
}

impl Rerun {
    pub(super) fn new(invocation: &Invocation<'_>) -> Rerun {
        let known = invocation.path.command().flags.iter().chain(invocation.path.inherited());
        let given =
            known.filter(|flag| invocation.flags.is_changed(flag.name) && !LEFT_OUT.contains(&flag.name));
        let flags = given.map(|flag| {
            let value = match flag.name {
                "endpoints" => invocation.flags.list(flag.name).join(","),
                "exclude" => {
                    let quoted =
                        |item: &String| if item.contains(',') { format!("\"{item}\"") } else { item.clone() };
                    invocation.flags.list(flag.name).iter().map(quoted).collect::<Vec<_>>().join(",")
                }
                "user" => invocation.flags.text(flag.name).split(':').next().unwrap_or_default().to_owned(),
                name => invocation.flags.shown(name),
            };
            match flag.is_boolean() && value == "true" {
                true => format!(" --{}", flag.name),
                false => format!(" --{}={}", flag.name, quote(value.as_bytes())),
            }
        });
        Rerun {
            program: invocation.path.program.name,
            prefix: invocation.args.first().cloned(),
            flags: flags.collect(),
        }
    }

    /// The command that plans the undo of another deletion below `prefix`, without the ID at its end.
    pub(super) fn others(&self, flags: &Flags, prefix: &[u8]) -> String {
        let is_kept = |flag: &&String| !flag.starts_with(" --exclude=") && !flag.starts_with(" --snapshot=");
        let kept: String = self.flags.iter().filter(is_kept).cloned().collect();
        let prefix = if prefix.is_empty() { String::new() } else { format!(" {}", quote(prefix)) };
        format!("{} undo{prefix}{kept}{} --deletion", self.program, text_flags(flags, &BACKUP_FLAGS))
    }

    /// `flags` may have got the members' backup since.
    pub(super) fn command(
        &self,
        flags: &Flags,
        source: &Source,
        deletion: Option<DeletionId>,
        as_of: i64,
        identity: Identity,
    ) -> String {
        let (target, namespace) = match deletion {
            Some(id) => (format!("--deletion {id}"), String::new()),
            None => (format!("--to-revision {}", source.revision), text_flags(flags, &["namespace"])),
        };
        let mut backup = String::new();
        // With `--deletion` the backup is read only if the history is compacted by then.
        if deletion.is_some() || matches!(source.origin, Origin::Backup { .. }) {
            backup = text_flags(flags, &BACKUP_FLAGS);
        }
        if let Origin::Backup { history } = &source.origin {
            backup += &format!(" --history={history}");
        }
        let flags = format!(
            "{target} --as-of {as_of}{namespace}{}{backup} --expect-cluster {identity} --yes",
            self.flags.concat()
        );
        let program = self.program;
        match &self.prefix {
            None => format!("{program} undo {flags}"),
            Some(prefix) if prefix.starts_with(b"-") => {
                format!("{program} undo {flags} -- {}", quote(prefix))
            }
            Some(prefix) => format!("{program} undo {} {flags}", quote(prefix)),
        }
    }
}

fn text_flags(flags: &Flags, names: &[&'static str]) -> String {
    let given = names.iter().copied().filter(|&name| flags.is_changed(name));
    given.map(|name| format!(" --{name}={}", quote(flags.text(name).as_bytes()))).collect()
}

/// One word for bash or zsh, without control characters.
pub(super) fn quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:,@%+".contains(byte);
    let text = printable(word);
    if !word.is_empty() && word.iter().all(is_plain) {
        text
    } else if text.as_bytes() == word {
        format!("'{}'", text.replace('\'', r"'\''"))
    } else {
        format!("$'{}'", word.escape_ascii())
    }
}
