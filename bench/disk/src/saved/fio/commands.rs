//! Reads fio's command lines and job files from the text before its results.

use std::collections::{BTreeMap, BTreeSet};

use super::job::Options;
use crate::saved::MAX_RESULTS;

/// The options that matter. A command line may abbreviate them, so a name comes before those that begin with it.
const OPTIONS: [&str; 9] =
    ["name", "sync", "sync_file_range", "rate", "rate_iops", "thinktime", "fdatasync", "fsync", "iodepth"];

type OptionValues<'a> = BTreeMap<&'static str, &'a str>;

struct Section<'a> {
    name: &'a str,
    values: OptionValues<'a>,
    /// It is fio's own line about a job, which has only a few options.
    is_echo: bool,
}

#[derive(Default)]
pub(super) struct Commands<'a> {
    /// Each has the global options that came before it.
    sections: Vec<Section<'a>>,
    /// Those of the last command.
    global: OptionValues<'a>,
    is_in_section: bool,
}

impl<'a> Commands<'a> {
    pub(super) fn read(text: &'a str) -> Commands<'a> {
        let mut commands = Commands::default();
        // In a quotation, every line may begin like a comment.
        let mut is_quoted = false;
        for line in text.lines() {
            let mut words = line.split_whitespace().filter(|word| *word != "\\").peekable();
            let (mut previous, mut has_mark) = ("", false);
            while let Some(word) = words.next().filter(|_| commands.sections.len() <= MAX_RESULTS) {
                let (key, value) =
                    word.split_once('=').map_or((word, None), |(key, value)| (key, Some(value)));
                // A directory may be called fio too.
                let is_value = value.is_some() || previous.starts_with('-') || previous.ends_with('=');
                if (word == "fio" || word.ends_with("/fio")) && !is_value {
                    commands.global.clear();
                    commands.is_in_section = false;
                } else if key == "(g" {
                    commands.begin(previous.trim_end_matches(':'), true);
                } else if let Some(name) =
                    section_name(word).filter(|_| ["", "#", ";", ">"].contains(&previous))
                {
                    is_quoted = has_mark;
                    commands.begin(name, false);
                } else if let Some(option) = flag(key) {
                    let value = value.or_else(|| words.next_if(|next| !next.starts_with('-')));
                    match unquoted(value.unwrap_or("1")) {
                        name if option == "name" => commands.begin(name, false),
                        value => commands.set(option, value),
                    }
                } else if let Some(option) = OPTIONS.into_iter().find(|option| *option == key)
                    && (is_quoted || !has_mark)
                {
                    let value = value.or_else(|| words.next_if(|next| next.starts_with('='))?.get(1..));
                    let value =
                        value.map(|value| if value.is_empty() { words.next().unwrap_or("") } else { value });
                    value.into_iter().for_each(|value| commands.set(option, unquoted(value)));
                }
                has_mark |= word.starts_with(['#', ';']);
                previous = word;
            }
        }
        commands
    }

    pub(super) fn has_jobs(&self) -> bool {
        !self.sections.is_empty()
    }

    /// The options that surely belong to the job `name`. An excerpt may lack the name.
    pub(super) fn options_of(&self, name: &str) -> Options {
        let own =
            Vec::from_iter(self.sections.iter().filter(|section| name.is_empty() || section.name == name));
        let given = Vec::from_iter(own.iter().filter(|section| !section.is_echo));
        let has_names = self.sections.iter().any(|section| !section.is_echo);
        let options = Options::new(|option| {
            let lists = own.iter().map(|section| &section.values);
            let lists = lists.chain((!has_names).then_some(&self.global));
            let values = BTreeSet::from_iter(lists.filter_map(|values| values.get(option)));
            values.first().filter(|_| values.len() == 1).map(|value| (**value).to_owned())
        });
        // This option can lead to "fit", so every command that may be the job's must have it.
        let is_certain = !given.is_empty() && given.iter().all(|section| section.values.contains_key("sync"));
        Options { has_synchronous_writes: options.has_synchronous_writes && is_certain, ..options }
    }

    fn begin(&mut self, name: &'a str, is_echo: bool) {
        self.is_in_section = name != "global";
        if self.is_in_section {
            let values = self.global.clone();
            self.sections.push(Section { name, values, is_echo });
        }
    }

    fn set(&mut self, option: &'static str, value: &'a str) {
        match self.sections.last_mut().filter(|_| self.is_in_section) {
            Some(section) if option == "name" => section.name = value,
            Some(section) => _ = section.values.insert(option, value),
            None => _ = self.global.insert(option, value),
        }
    }
}

fn unquoted(value: &str) -> &str {
    value.trim_matches(['"', '\'', ','])
}

/// The name in `[name]`.
fn section_name(word: &str) -> Option<&str> {
    word.strip_prefix('[')?.strip_suffix(']')
}

/// The option of `--sync_file` or `-sync`. fio rejects an ambiguous abbreviation, and then has no results.
fn flag(word: &str) -> Option<&'static str> {
    let name = word.strip_prefix('-')?.trim_start_matches('-');
    OPTIONS.into_iter().find(|option| name.len() > 1 && option.starts_with(name))
}
