//! Generates the environment file of the systemd service: each effective flag as a variable with its default.

use server::flag_table::{Effect, FLAGS, env_name};

const HEAD: &str = "\
# Configuration of graven.service: the server's flags as environment variables. See graven(1).
# A line without # in front overrides the default that it shows. After a change: systemctl restart graven
";
/// Must match the default in the systemd unit.
const DATA_DIR: &str = "/var/lib/graven";

pub(crate) fn text() -> String {
    let mut text = HEAD.to_owned();
    for flag in FLAGS.iter().filter(|flag| flag.effect == Effect::Used && flag.name != "version") {
        let (help, default) = match flag.name {
            "data-dir" => ("Path to the data directory.", DATA_DIR),
            _ => (flag.help, flag.default),
        };
        let quote = if default.contains('"') { '\'' } else { '"' };
        text.push_str(&format!("\n# {help}\n#{}={quote}{default}{quote}\n", env_name(flag.name)));
    }
    text
}
