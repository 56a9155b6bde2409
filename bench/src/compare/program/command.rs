//! A server's command line: its placeholders, and the flags that would make a comparison unfair.

use std::path::Path;

use super::certificates::{CA_CERTIFICATE, CERTIFICATE, KEY};
use super::cores::Cores;
use crate::error::{Error, Result};
use crate::server::MemberAddresses;

/// The flag and environment variables that turn off durability.
const NO_FSYNC_FLAGS: [&str; 3] = ["unsafe-no-fsync", "ETCD_UNSAFE_NO_FSYNC", "GRAVEN_UNSAFE_NO_FSYNC"];
/// The names that may appear in braces.
const PLACEHOLDERS: [&str; 11] = [
    "dir",
    "client-port",
    "peer-port",
    "advertised-peer-port",
    "endpoint",
    "cacert",
    "cert",
    "key",
    "name",
    "initial-cluster",
    "flags",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command {
    /// `--a`, for messages.
    pub(super) flag: String,
    pub(super) name: String,
    pub(super) line: String,
    pub(super) cores: Option<Cores>,
}

pub(super) struct Substitutions<'a> {
    pub(super) dir: &'a Path,
    /// The directory of the certificates, which all members share.
    pub(super) certificates: &'a Path,
    pub(super) addresses: MemberAddresses,
    /// The quota that `{flags}` sets, unless the command has its own.
    pub(super) quota_bytes: Option<u64>,
}

impl Command {
    /// Fails with [`Error::Usage`] if the command lacks a directory or port placeholder, or turns off syncing.
    pub(super) fn parse(letter: char, line: &str, name: Option<&str>) -> Result<Command> {
        let flag = format!("--{letter}");
        let wrong = |what: &str| Err(Error::Usage(format!("{flag}: {what}")));
        if line.trim().is_empty() {
            return wrong("is empty; give the command that starts the server");
        }
        if let Some(found) = NO_FSYNC_FLAGS.iter().find(|flag| line.contains(**flag)) {
            return wrong(&format!(
                "with {found}, a power cut loses acknowledged puts; compare servers that sync"
            ));
        }
        let name = name.map(str::to_owned).or_else(|| program(line)).unwrap_or_else(|| letter.to_string());
        let command = Command { flag: flag.clone(), name, line: line.to_owned(), cores: None };
        if !command.has("{dir}") {
            return wrong("has no {dir}: say where its data goes, as in --data-dir {dir}/data");
        }
        if !command.has("{client-port}") && !command.has("{endpoint}") {
            return wrong("has neither {client-port} nor {endpoint}: say where it listens for clients");
        }
        if let Some(other) = unknown_placeholder(line) {
            let known = PLACEHOLDERS.map(|placeholder| format!("{{{placeholder}}}")).join(", ");
            return wrong(&format!("{{{other}}} is not a placeholder; the placeholders are {known}"));
        }
        if command.uses_tls() && !line.contains("{cert}") {
            return wrong(
                "listens at https:// and has no {cert}: pass it the generated certificate, as in --cert-file {cert} \
                 --key-file {key}",
            );
        }
        if command.name.trim().is_empty() { wrong("its name is empty") } else { Ok(command) }
    }

    /// The same command, confined to some cores.
    pub(super) fn on(&self, cores: &Cores) -> Command {
        Command {
            name: format!("{} ({})", self.name, cores.label()),
            cores: Some(cores.clone()),
            ..self.clone()
        }
    }

    /// Whether the command has this placeholder, or `{flags}`, which includes it.
    pub(super) fn has(&self, placeholder: &str) -> bool {
        self.line.contains(placeholder) || self.line.contains("{flags}")
    }

    /// Whether an https URL contains the client port's placeholder.
    pub(super) fn uses_tls(&self) -> bool {
        let ends = |c: char| c.is_whitespace() || "\"',".contains(c);
        let mut urls = self.line.split("https://").skip(1).filter_map(|rest| rest.split(ends).next());
        urls.any(|url| url.contains("{endpoint}") || url.contains("{client-port}"))
    }

    /// The shell command, with all placeholders replaced.
    pub(super) fn expand(&self, substitutions: &Substitutions<'_>) -> String {
        let file = |name| substitutions.certificates.join(name).display().to_string();
        let mut flags = substitutions.addresses.flags(substitutions.dir).join(" ");
        if let Some(bytes) = substitutions.quota_bytes.filter(|_| !self.line.contains("quota-backend-bytes"))
        {
            flags.push_str(&format!(" --quota-backend-bytes={bytes}"));
        }
        self.line
            .replace("{cacert}", &file(CA_CERTIFICATE))
            .replace("{cert}", &file(CERTIFICATE))
            .replace("{key}", &file(KEY))
            .replace("{flags}", &flags)
            .replace("{name}", &substitutions.addresses.name)
            .replace("{initial-cluster}", &substitutions.addresses.all)
            .replace("{dir}", &substitutions.dir.display().to_string())
            .replace("{client-port}", &substitutions.addresses.client.to_string())
            .replace("{peer-port}", &substitutions.addresses.peer.to_string())
            .replace("{advertised-peer-port}", &substitutions.addresses.advertised_peer.to_string())
            .replace("{endpoint}", &format!("127.0.0.1:{}", substitutions.addresses.client))
    }
}

/// Rejects special characters, because the path is inserted into shell commands without quoting.
pub(super) fn check_dir(flag: &str, dir: &Path) -> Result<()> {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@,=".contains(c);
    match dir.to_str() {
        Some(text) if text.chars().all(plain) => Ok(()),
        _ => Err(Error::Usage(format!(
            "{flag} {}: the path replaces {{dir}} in shell commands, so it may contain only letters, digits and \
             /._-+@,=",
            dir.display()
        ))),
    }
}

/// Finds a word in braces that is neither a placeholder nor shell syntax (`${word}`, `{a,b}`).
fn unknown_placeholder(line: &str) -> Option<&str> {
    line.match_indices('{').find_map(|(at, _)| {
        let (word, _) = line[at + 1..].split_once('}')?;
        let is_word = !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        (is_word && !line[..at].ends_with('$') && !PLACEHOLDERS.contains(&word)).then_some(word)
    })
}

/// The file name of the command's binary.
fn program(line: &str) -> Option<String> {
    let first = line.split_whitespace().find(|word| !word.contains('='))?;
    let name = first.rsplit('/').next()?;
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    (!name.is_empty() && name.chars().all(plain)).then(|| name.to_owned())
}

/// Appends the flag's letter to names that occur twice.
pub(super) fn make_names_unique(commands: &mut [Command]) {
    let names: Vec<String> = commands.iter().map(|command| command.name.clone()).collect();
    for command in commands {
        if names.iter().filter(|name| **name == command.name).count() > 1 {
            command.name = format!("{} ({})", command.name, command.flag.trim_start_matches('-'));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn substitutions() -> Substitutions<'static> {
        let dir = Path::new("/t");
        Substitutions {
            dir,
            certificates: dir,
            addresses: MemberAddresses { client: 5, peer: 6, ..MemberAddresses::default() },
            quota_bytes: Some(9),
        }
    }

    fn rejected(line: &str) -> String {
        Command::parse('a', line, None).unwrap_err().to_string()
    }

    #[test]
    fn expands_placeholders() {
        let line =
            "x=1 bin/etcd --data-dir {dir}/d --l http://{endpoint} --p {peer-port} --c {client-port} ${HOME}";
        let command = Command::parse('a', line, None).unwrap();
        assert_eq!(command.name, "etcd");
        let expand = command.expand(&substitutions());
        assert_eq!(expand, "x=1 bin/etcd --data-dir /t/d --l http://127.0.0.1:5 --p 6 --c 5 ${HOME}");
    }

    #[test]
    fn flags_set_the_quota_unless_the_command_does() {
        let expand = |line| Command::parse('a', line, None).unwrap().expand(&substitutions());
        assert!(expand("etcd {flags}").ends_with(" --quota-backend-bytes=9"));
        assert!(!expand("etcd --quota-backend-bytes 7 {flags}").contains("=9"));
    }

    #[test]
    fn detects_tls_from_the_client_url() {
        let command = |line: &str| Command::parse('a', &format!("{line} {{dir}}"), None).unwrap();
        for plain in ["etcd http://{endpoint}", "etcd http://{endpoint} https://127.0.0.1:{peer-port} {cert}"]
        {
            assert!(!command(plain).uses_tls(), "{plain}");
        }
        let secure =
            command("etcd --l=https://{endpoint},http://h --cert-file {cert} --key-file {key} --ca {cacert}");
        assert!(secure.uses_tls() && command("etcd 'https://localhost:{client-port}' {cert}").uses_tls());
        let expand = secure.expand(&substitutions());
        let expected = "etcd --l=https://127.0.0.1:5,http://h --cert-file /t/cert.pem --key-file /t/key.pem --ca /t/cacert.pem /t";
        assert_eq!(expand, expected);
    }

    #[test]
    fn rejects_invalid_commands() {
        assert!(rejected("etcd {dir} https://{endpoint}").contains("has no {cert}"));
        assert!(rejected("").contains("is empty"));
        assert!(rejected("etcd --listen {endpoint}").contains("has no {dir}"));
        assert!(rejected("etcd --data-dir {dir}").contains("neither {client-port}"));
        assert!(rejected("etcd {dir} {endpoint} {data}").contains("{data} is not a placeholder"));
        for durable in ["--unsafe-no-fsync", "--unsafe-no-fsync=true"] {
            assert!(rejected(&format!("etcd {durable} {{dir}} {{endpoint}}")).contains("power cut"));
        }
        assert!(rejected("ETCD_UNSAFE_NO_FSYNC=true etcd {dir} {endpoint}").contains("power cut"));
        assert!(
            check_dir("--dir", Path::new("/tmp/a b")).is_err()
                && check_dir("--dir", Path::new("/tmp/a-b_1.x")).is_ok()
        );
    }

    #[test]
    fn makes_equal_names_unique() {
        let one = |letter| Command::parse(letter, "etcd {dir} {endpoint}", None).unwrap();
        let mut commands = [one('a'), one('b')];
        make_names_unique(&mut commands);
        assert_eq!(commands.map(|command| command.name), ["etcd (a)", "etcd (b)"]);
    }
}
