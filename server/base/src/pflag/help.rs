//! The list of flags in a help text.

use base::text::format_duration;

use crate::pflag::{Flag, Kind};

/// Lists flags sorted by name, with aligned descriptions. `help` is the description of `--help`.
pub fn flag_table(flags: &[&Flag], help: Option<&str>) -> String {
    let mut rows: Vec<(&str, String, String)> = flags
        .iter()
        .map(|flag| (flag.name, head(flag), format!("{}{}", flag.usage, flag.kind.default_note())))
        .collect();
    if let Some(help) = help {
        rows.push(("help", "  -h, --help".to_owned(), help.to_owned()));
    }
    rows.sort_by_key(|row| row.0);
    let width = rows.iter().map(|(_, head, _)| head.len()).max().unwrap_or(0);
    rows.iter().map(|(_, head, text)| format!("{head:<width$}   {text}\n")).collect()
}

fn head(flag: &Flag) -> String {
    let value = match flag.kind {
        Kind::Bool(_) => "",
        Kind::Int(_) => " int",
        Kind::Uint(_) => " uint",
        Kind::Text(_) => " string",
        Kind::Duration(_) => " duration",
        Kind::List(_) => " strings",
    };
    match flag.short {
        Some(short) => format!("  -{short}, --{}{value}", flag.name),
        None => format!("      --{}{value}", flag.name),
    }
}

impl Kind {
    /// What follows the description of a flag, such as ` (default 5s)`. Empty for a zero value.
    pub fn default_note(&self) -> String {
        match self {
            Kind::Bool(false)
            | Kind::Int(0)
            | Kind::Uint(0)
            | Kind::Text("")
            | Kind::Duration(0)
            | Kind::List([]) => String::new(),
            Kind::Bool(value) => format!(" (default {value})"),
            Kind::Int(value) => format!(" (default {value})"),
            Kind::Uint(value) => format!(" (default {value})"),
            Kind::Text(value) => format!(" (default \"{value}\")"),
            Kind::Duration(nanos) => format!(" (default {})", format_duration(*nanos)),
            Kind::List(items) => format!(" (default [{}])", items.join(",")),
        }
    }
}
