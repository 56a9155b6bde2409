//! Builds the shell command that applies a plan: this command line, with the plan's revisions and cluster.

use super::super::super::tree::Invocation;
use super::identity::Identity;
use super::source::{Origin, Source};
use crate::cli::output::printable;

/// The plan replaces these flags, or they are secret.
const LEFT_OUT: [&str; 10] = [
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
    /// `None` with `--namespace`.
    prefix: Option<Vec<u8>>,
    /// Each after a space.
    flags: String,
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

    pub(super) fn command(&self, source: &Source, as_of: i64, identity: Identity) -> String {
        let history = match &source.origin {
            Origin::Backup { history } => format!(" --history={history}"),
            Origin::Cluster | Origin::Snapshot => String::new(),
        };
        let flags = format!(
            "--to-revision {} --as-of {as_of}{}{history} --expect-cluster {identity} --yes",
            source.revision, self.flags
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

/// One word for bash or zsh, without control characters.
fn quote(word: &[u8]) -> String {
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
