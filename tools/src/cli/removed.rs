//! Advice for command lines that were written for earlier versions of etcd's tools.

use super::tree::{Mode, Path};

/// A command or a flag that an earlier version had.
pub(crate) struct Removed {
    /// The names of the command below the root, such as `snapshot`. A flag's entry also applies to the subcommands.
    pub(crate) parent: &'static str,
    /// The command's name, or the flag with its dashes, and their aliases.
    pub(crate) names: &'static [&'static str],
    /// Completes the sentence "use ...".
    pub(crate) replacement: &'static str,
}

/// The advice for `name` as a subcommand of `path`.
pub(super) fn command_advice(path: &Path, name: &[u8]) -> Option<String> {
    let parent = parent(path);
    let removed = entries(path).find(|removed| removed.parent == parent && removed.matches(name));
    let removed = removed.filter(|_| !name.starts_with(b"-"))?;
    let name = String::from_utf8_lossy(name);
    Some(format!("\"{} {name}\" does not exist in this version; use {}", path.names(), removed.replacement))
}

/// One line of advice for each removed flag in `args`. Each starts with a line break.
pub(super) fn flag_advice(path: &Path, args: &[Vec<u8>]) -> String {
    let parent = parent(path);
    let advice = args.iter().take_while(|arg| *arg != b"--").filter_map(|arg| {
        let flag = arg.split(|byte| *byte == b'=').next().filter(|flag| flag.starts_with(b"-"))?;
        let removed =
            entries(path).find(|removed| parent.starts_with(removed.parent) && removed.matches(flag))?;
        let flag = String::from_utf8_lossy(flag);
        Some(format!("\n{flag} does not exist in this version; use {}", removed.replacement))
    });
    advice.collect()
}

impl Removed {
    fn matches(&self, word: &[u8]) -> bool {
        self.names.iter().any(|name| name.as_bytes() == word)
    }
}

/// Under etcd's name, the output is that of etcd's tool.
fn entries(path: &Path) -> impl Iterator<Item = &'static Removed> {
    let is_native = path.program.mode == Mode::Native;
    path.commands[0].removed.iter().filter(move |_| is_native)
}

fn parent(path: &Path) -> String {
    path.commands[1..].iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
}
