//! The `completion` command of both binaries.

use base::text::quote;
use clap_complete::Shell;

use super::clap_tree::clap_definition;
use super::{Command, Exit, Invocation, usage_error, write_out};

pub(crate) const COMPLETION: Command = Command {
    usage: "completion [bash|zsh|fish|powershell]",
    short: "Generate completion script",
    long: r#"To load completions:

Bash:

  $ source <({ctl} completion bash)

  # To load completions for each session, execute once:
  # Linux:
  $ {ctl} completion bash > /etc/bash_completion.d/{ctl}
  # macOS:
  $ {ctl} completion bash > /usr/local/etc/bash_completion.d/{ctl}

Zsh:

  # If shell completion is not already enabled in your environment,
  # you will need to enable it.  You can execute the following once:

  $ echo "autoload -U compinit; compinit" >> ~/.zshrc

  # To load completions for each session, execute once:
  $ {ctl} completion zsh > "${fpath[1]}/_{ctl}"

  # You will need to start a new shell for this setup to take effect.

fish:

  $ {ctl} completion fish | source

  # To load completions for each session, execute once:
  $ {ctl} completion fish > ~/.config/fish/completions/{ctl}.fish

PowerShell:

  PS> {ctl} completion powershell | Out-String | Invoke-Expression

  # To load completions for every new session, run:
  PS> {ctl} completion powershell > {ctl}.ps1
  # and source this file from your PowerShell profile.
"#,
    is_usage_complete: true,
    ..Command::running(run)
};

fn run(invocation: Invocation<'_>) -> Result<(), Exit> {
    let reject = |why: String| Err(usage_error(invocation.path, &why));
    let shell = match invocation.args.as_slice() {
        [shell] => match shell.as_slice() {
            b"bash" => Shell::Bash,
            b"zsh" => Shell::Zsh,
            b"fish" => Shell::Fish,
            b"powershell" => Shell::PowerShell,
            _ => {
                let names = quote(invocation.path.names().as_bytes());
                return reject(format!("invalid argument {} for {names}", quote(shell)));
            }
        },
        args => return reject(format!("accepts 1 arg(s), received {}", args.len())),
    };
    let (program, root) = (invocation.path.program.name, invocation.path.commands[0]);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut clap_definition(program, root), program, &mut script);
    write_out(&script);
    Ok(())
}
