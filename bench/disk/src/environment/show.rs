//! Renders the facts as a table and as an HTML section.

use bench::measure::Tone;
use bench::measure::report::{self, Section};

use super::{Environment, Fact, Level};
use crate::terminal::wrapped;

/// Column widths for a terminal of 80 columns.
pub(super) const NAME: usize = 22;
const TEXT: usize = 80 - NAME - 2;

/// One line per fact. Notes and warnings are followed by their reason.
pub(crate) fn table(environment: &Environment) -> String {
    let mut out = String::from("Environment (! should be changed, * for information)\n");
    for fact in &environment.facts {
        let mark = match fact.level {
            Level::Fine => ' ',
            Level::Note => '*',
            Level::Warning => '!',
        };
        let mut name = fact.name.as_str();
        for line in wrapped(&spaced(&fact.value), TEXT) {
            out += &format!("{}{name:<NAME$} {line}\n", if name.is_empty() { ' ' } else { mark });
            name = "";
        }
        if fact.level != Level::Fine {
            for line in wrapped(&fact.why, TEXT) {
                out += &format!(" {:<NAME$} {line}\n", "");
            }
        }
    }
    out
}

/// Adds a space after each comma, so that mount options can wrap.
fn spaced(text: &str) -> String {
    text.replace(',', ", ").replace(",  ", ", ")
}

pub(crate) fn section(environment: &Environment) -> Section {
    let facts = &environment.facts;
    let title = match facts.iter().filter(|fact| fact.level == Level::Warning).count() {
        0 => "No problem was found in the environment".to_owned(),
        1 => "One setting of the machine should be changed".to_owned(),
        several => format!("{several} settings of the machine should be changed"),
    };
    let shown: Vec<_> = facts.iter().map(shown).collect();
    Section::new("environment", title).with(shown)
}

fn shown(fact: &Fact) -> report::Fact {
    let tone = match fact.level {
        Level::Fine => Tone::Plain,
        Level::Note => Tone::Faint,
        Level::Warning => Tone::Warn,
    };
    report::Fact::new(fact.name.replace('_', " "), fact.value.clone()).why(fact.why.clone()).tone(tone)
}
