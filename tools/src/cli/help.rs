//! Help and usage texts in cobra's layout.

use super::{Command, Exit, Invocation, Mode, Path, flag_table, write_err, write_out};

pub(crate) const HELP: Command = Command {
    usage: "help [command]",
    short: "Help about any command",
    long: "Help provides help for any command in the application.
Simply type {ctl} help [path to command] for full details.",
    ..Command::running(help_of)
};

fn help_of(invocation: Invocation<'_>) -> Result<(), Exit> {
    let root = invocation.path.commands[0];
    let (path, rest) = Path::find(invocation.path.program, root, &invocation.args);
    if path.commands.len() == 1 && !rest.is_empty() {
        let topic: Vec<_> = invocation.args.iter().map(|word| String::from_utf8_lossy(word)).collect();
        let topic = topic.join("` `");
        let root = Path { program: path.program, commands: vec![root] };
        write_err(&format!("Unknown help topic [`{topic}`]\n{}", usage(&root)));
        return Ok(());
    }
    print(&path)
}

pub(super) fn print(path: &Path) -> Result<(), Exit> {
    write_out(help(path));
    Ok(())
}

fn help(path: &Path) -> String {
    if path.program.is_etcdutl() {
        return usage(path);
    }
    let command = path.command();
    let about = if command.long.is_empty() { command.short } else { command.long };
    let about = path.corrected(about.replace("{ctl}", path.program.name));
    let mut out = format!("{}\n\n{}", about.trim_end(), usage(path));
    if has_options_command(path) {
        let program = path.program.name;
        out += &format!(
            "Use \"{program} options\" for a list of global command-line options (applies to all commands).\n"
        );
    }
    out
}

/// Whether an `options` command lists the global flags. Otherwise the help of each command lists them.
fn has_options_command(path: &Path) -> bool {
    path.commands[0].subcommands.iter().any(|command| command.name() == "options")
}

/// The usage text, which also follows a flag error.
pub(crate) fn usage(path: &Path) -> String {
    let command = path.command();
    let mut out = String::from("Usage:\n");
    if command.run.is_some() {
        let flags = if command.is_usage_complete { "" } else { " [flags]" };
        let arguments = &command.usage[command.name().len()..];
        out += &format!("  {}{arguments}{flags}\n", path.names());
    }
    if !command.subcommands.is_empty() {
        out += &format!("  {} [command]\n", path.names());
    }
    if !command.examples.is_empty() {
        let examples = command.examples.replace("{ctl}", path.program.name);
        out += &format!("\nExamples:\n{examples}\n");
    }
    if !command.subcommands.is_empty() {
        list_subcommands(&mut out, path);
    }
    let is_root = path.commands.len() == 1;
    if !is_root || !has_options_command(path) {
        let help = format!("help for {}", if is_root { path.program.name } else { command.name() });
        let omitted = if path.program.mode == Mode::Etcd { command.native_flags } else { &[] };
        let own: Vec<_> = path.own().filter(|flag| !omitted.contains(&flag.name)).collect();
        out += &format!("\nFlags:\n{}\n", flag_table(&own, Some(&help)).trim_end());
        let first = usize::from(has_options_command(path));
        let inherited: Vec<_> =
            path.commands[first..path.commands.len() - 1].iter().flat_map(|c| c.inherited).collect();
        if !inherited.is_empty() {
            out += &format!("\nGlobal Flags:\n{}\n", flag_table(&inherited, None).trim_end());
        }
    }
    if !command.subcommands.is_empty() {
        out +=
            &format!("\nUse \"{} [command] --help\" for more information about a command.\n", path.names());
    }
    path.corrected(out)
}

fn list_subcommands(out: &mut String, path: &Path) {
    let command = path.command();
    let mut present = command.subcommands.to_vec();
    present.sort_by_key(|c| c.name());
    let width = command.subcommands.iter().map(|c| c.name().len()).fold(11, usize::max);
    let entry =
        |c: &Command| format!("  {:<width$} {}\n", c.name(), c.short.replace("{ctl}", path.program.name));
    if command.groups.is_empty() {
        out.push_str("\nAvailable Commands:\n");
        out.extend(present.into_iter().map(entry));
        return;
    }
    for (title, names) in command.groups {
        *out += &format!("\n{title}\n");
        out.extend(
            present.iter().copied().filter(|c| names.split(' ').any(|name| name == c.name())).map(entry),
        );
    }
}
