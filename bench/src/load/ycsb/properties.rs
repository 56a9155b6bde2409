//! Reads Java's property files.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use crate::error::{Error, Result};
use crate::measure::printable;

/// The properties that have not been taken yet. A later value replaces an earlier one.
#[derive(Debug, Default)]
pub(super) struct Properties(pub(super) BTreeMap<String, String>);

impl Properties {
    pub(super) fn add(&mut self, text: &str) {
        let mut lines = text.split_terminator(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty());
        while let Some(first) = lines.find(|line| !line.starts_with(['#', '!'])) {
            let mut line = first.to_owned();
            // A backslash at the end continues the line, unless it is escaped itself.
            while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
                line.pop();
                line.extend(lines.next());
            }
            let (name, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
            let value = rest.trim_start().strip_prefix(['=', ':']).unwrap_or(rest);
            self.0.insert(name.to_owned(), value.trim().to_owned());
        }
    }

    /// `expected` completes "give ...".
    pub(super) fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let invalid = |text: &str| {
            Error::Usage(printable(&format!("the property {name}={text} cannot be used: give {expected}")))
        };
        self.0.remove(name).map(|text| parse(&text).ok_or_else(|| invalid(&text))).transpose()
    }

    pub(super) fn number<T>(&mut self, name: &str, range: RangeInclusive<T>) -> Result<Option<T>>
    where
        T: FromStr + PartialOrd + std::fmt::Display,
    {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.take(name, &expected, |text| text.parse().ok().filter(|number| range.contains(number)))
    }

    /// The first choice is the default.
    pub(super) fn choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<T> {
        let names = Vec::from_iter(choices.iter().map(|choice| choice.0)).join(" or ");
        let find = |text: &str| choices.iter().find(|choice| choice.0.eq_ignore_ascii_case(text));
        Ok(self.take(name, &names, find)?.unwrap_or(&choices[0]).1)
    }
}
