//! Parses flags with the rules and error texts of Go's pflag: `--name value`, `--name=value`, `-n value`, `-nvalue` and
//! `-n=value`. Flags may appear anywhere before `--`. Only a boolean flag may omit its value.

use std::collections::BTreeMap;

use base::text::{format_duration, parse_bool, parse_duration, parse_int, parse_uint, quote};

/// The type of a flag and its default.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A switch.
    Bool(bool),
    /// A signed number.
    Int(i64),
    /// An unsigned number.
    Uint(u64),
    /// Any UTF-8 text.
    Text(&'static str),
    /// Nanoseconds.
    Duration(i64),
    /// Comma-separated. Repeating the flag appends to the list.
    List(&'static [&'static str]),
}

/// The definition of a flag.
#[derive(Debug)]
pub struct Flag {
    /// Without the dashes.
    pub name: &'static str,
    /// The letter of its short form.
    pub short: Option<char>,
    /// Its type and default.
    pub kind: Kind,
    /// Its line in the help.
    pub usage: &'static str,
}

impl Flag {
    /// Defines a flag without a short form.
    pub const fn new(name: &'static str, kind: Kind, usage: &'static str) -> Flag {
        Flag { name, short: None, kind, usage }
    }

    /// Defines a flag with a short form.
    pub const fn with_short(name: &'static str, short: char, kind: Kind, usage: &'static str) -> Flag {
        Flag { name, short: Some(short), kind, usage }
    }

    /// A boolean flag without a value means `true`.
    pub fn is_boolean(&self) -> bool {
        matches!(self.kind, Kind::Bool(_))
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Value {
    Bool(bool),
    Int(i64),
    Uint(u64),
    Text(String),
    Duration(i64),
    List(Vec<String>),
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Bool(value) => write!(f, "{value}"),
            Value::Int(value) => write!(f, "{value}"),
            Value::Uint(value) => write!(f, "{value}"),
            Value::Text(value) => f.write_str(value),
            Value::Duration(nanos) => f.write_str(&format_duration(*nanos)),
            Value::List(items) => write!(f, "[{}]", items.join(",")),
        }
    }
}

/// Why parsing stopped.
#[derive(Debug, PartialEq, Eq)]
pub enum FlagError {
    /// The user asks for the help.
    Help,
    /// With pflag's text.
    Bad(String),
}

/// The flags that a command accepts, with their values.
#[derive(Debug)]
pub struct Flags {
    known: Vec<&'static Flag>,
    values: BTreeMap<&'static str, Value>,
    changed: Vec<&'static str>,
}

impl Flags {
    /// Starts with the defaults.
    pub fn new(known: impl IntoIterator<Item = &'static Flag>) -> Flags {
        let known: Vec<_> = known.into_iter().collect();
        let values = known.iter().map(|flag| {
            let value = match flag.kind {
                Kind::Bool(value) => Value::Bool(value),
                Kind::Int(value) => Value::Int(value),
                Kind::Uint(value) => Value::Uint(value),
                Kind::Text(value) => Value::Text(value.to_owned()),
                Kind::Duration(nanos) => Value::Duration(nanos),
                Kind::List(items) => Value::List(items.iter().map(|item| (*item).to_owned()).collect()),
            };
            (flag.name, value)
        });
        Flags { values: values.collect(), known, changed: Vec::new() }
    }

    /// Whether the user set the flag, on the command line or in the environment.
    pub fn is_changed(&self, name: &str) -> bool {
        self.changed.contains(&name)
    }

    /// # Panics
    /// If the command has no flag of this name and type. The other getters panic likewise.
    pub fn bool(&self, name: &str) -> bool {
        match self.values.get(name) {
            Some(Value::Bool(value)) => *value,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// The value of a signed flag.
    pub fn int(&self, name: &str) -> i64 {
        match self.values.get(name) {
            Some(Value::Int(value)) => *value,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// The value of an unsigned flag.
    pub fn uint(&self, name: &str) -> u64 {
        match self.values.get(name) {
            Some(Value::Uint(value)) => *value,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// The value of a text flag.
    pub fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(Value::Text(value)) => value,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// Nanoseconds.
    pub fn duration(&self, name: &str) -> i64 {
        match self.values.get(name) {
            Some(Value::Duration(nanos)) => *nanos,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// The items of a list flag.
    pub fn list(&self, name: &str) -> &[String] {
        match self.values.get(name) {
            Some(Value::List(items)) => items,
            other => panic!("flag {name} is {other:?}"),
        }
    }

    /// The value as `--debug` prints it.
    pub fn shown(&self, name: &str) -> String {
        self.values.get(name).map(Value::to_string).unwrap_or_default()
    }

    /// Parses `text` into the flag. As in pflag, an invalid number sets the flag to zero.
    pub fn set(&mut self, name: &'static str, text: &[u8]) -> Result<(), String> {
        let first = !self.is_changed(name);
        let value = self.values.get_mut(name).expect("only known flags are set");
        let result = match value {
            Value::Bool(value) => set_or_zero(value, parse_bool(text)),
            Value::Int(value) => set_or_zero(value, parse_int(text, 0)),
            Value::Uint(value) => set_or_zero(value, parse_uint(text, 0)),
            Value::Duration(nanos) => set_or_zero(nanos, parse_duration(text)),
            Value::Text(value) => str::from_utf8(text)
                .map(|text| text.clone_into(value))
                .map_err(|_| "it is not UTF-8".to_owned()),
            Value::List(items) => {
                if first {
                    items.clear();
                }
                items.extend(split_list(&String::from_utf8_lossy(text)));
                Ok(())
            }
        };
        if result.is_ok() && first {
            self.changed.push(name);
        }
        result
    }

    /// Sets the flags in `args`, and returns the other arguments.
    pub fn parse(&mut self, args: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, FlagError> {
        let mut positional = Vec::new();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match arg.as_slice() {
                b"--" => positional.extend(args.by_ref().cloned()),
                [b'-', b'-', long @ ..] => self.parse_long(long, &mut args)?,
                [b'-', short @ ..] if !short.is_empty() => self.parse_short(short, &mut args)?,
                _ => positional.push(arg.clone()),
            }
        }
        Ok(positional)
    }

    fn parse_long<'a>(
        &mut self,
        long: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), FlagError> {
        if matches!(long[0], b'-' | b'=') {
            return Err(FlagError::Bad(format!("bad flag syntax: --{}", String::from_utf8_lossy(long))));
        }
        let (name, given) = match long.iter().position(|&b| b == b'=') {
            Some(at) => (&long[..at], Some(&long[at + 1..])),
            None => (long, None),
        };
        let Some(flag) = self.known.iter().copied().find(|flag| flag.name.as_bytes() == name) else {
            if name == b"help" {
                return Err(FlagError::Help);
            }
            return Err(FlagError::Bad(format!("unknown flag: --{}", String::from_utf8_lossy(name))));
        };
        let value = match given {
            Some(value) => value,
            None if flag.is_boolean() => b"true",
            None => rest
                .next()
                .ok_or_else(|| FlagError::Bad(format!("flag needs an argument: --{}", flag.name)))?,
        };
        self.set_or_report(flag, value)
    }

    fn parse_short<'a>(
        &mut self,
        cluster: &[u8],
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), FlagError> {
        let mut letters = cluster;
        while let Some((&letter, tail)) = letters.split_first() {
            let error = |what: &str| {
                let all = String::from_utf8_lossy(cluster);
                FlagError::Bad(format!("{what}: {:?} in -{all}", char::from(letter)))
            };
            let known = |flag: &&&Flag| flag.short == Some(char::from(letter));
            let Some(flag) = self.known.iter().find(known).copied() else {
                return Err(if letter == b'h' { FlagError::Help } else { error("unknown shorthand flag") });
            };
            let value = match tail {
                [b'=', value @ ..] if !value.is_empty() => value,
                _ if flag.is_boolean() => {
                    self.set_or_report(flag, b"true")?;
                    letters = tail;
                    continue;
                }
                [] => rest.next().ok_or_else(|| error("flag needs an argument"))?,
                value => value,
            };
            return self.set_or_report(flag, value);
        }
        Ok(())
    }

    fn set_or_report(&mut self, flag: &'static Flag, value: &[u8]) -> Result<(), FlagError> {
        self.set(flag.name, value).map_err(|why| {
            let name = match flag.short {
                Some(short) => format!("-{short}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            FlagError::Bad(format!("invalid argument {} for \"{name}\" flag: {why}", quote(value)))
        })
    }
}

fn set_or_zero<T: Default>(value: &mut T, parsed: Result<T, String>) -> Result<(), String> {
    *value = T::default();
    parsed.map(|parsed| *value = parsed)
}

/// Splits at commas, except inside double quotes.
fn split_list(text: &str) -> Vec<String> {
    if text.is_empty() {
        return Vec::new();
    }
    let mut items = vec![String::new()];
    let mut quoted = false;
    for c in text.chars() {
        let last = items.last_mut().expect("never empty");
        match c {
            '"' => quoted = !quoted,
            ',' if !quoted => items.push(String::new()),
            _ => last.push(c),
        }
    }
    items
}

/// The list of flags in a help text.
///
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

#[cfg(test)]
mod tests {
    use super::*;

    static KNOWN: [Flag; 5] = [
        Flag::with_short("interactive", 'i', Kind::Bool(false), ""),
        Flag::new("limit", Kind::Int(0), ""),
        Flag::with_short("write-out", 'w', Kind::Text("simple"), ""),
        Flag::new("timeout", Kind::Duration(5_000_000_000), ""),
        Flag::new("endpoints", Kind::List(&["127.0.0.1:2379"]), ""),
    ];

    fn parse(line: &str) -> (Flags, Result<String, FlagError>) {
        let mut flags = Flags::new(&KNOWN);
        let args: Vec<_> = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let rest = flags.parse(&args);
        let rest = rest.map(|rest| String::from_utf8(rest.join(&b' ')).unwrap());
        (flags, rest)
    }

    #[test]
    fn parses_values_in_every_notation() {
        for line in ["--limit 3 a", "a --limit=3", "--limit=0x3 a", "--limit 1 --limit 3 a"] {
            let (flags, rest) = parse(line);
            assert_eq!((flags.int("limit"), rest), (3, Ok("a".into())), "{line}");
        }
        for line in ["-w json", "-wjson", "-w=json", "--write-out=json", "-iwjson"] {
            let (flags, rest) = parse(line);
            assert_eq!((flags.text("write-out"), rest), ("json", Ok(String::new())), "{line}");
        }
        let (flags, rest) = parse("-i --timeout 1m x -- -w y");
        assert!(flags.bool("interactive") && flags.is_changed("interactive") && !flags.is_changed("limit"));
        assert_eq!((flags.duration("timeout"), rest), (60_000_000_000, Ok("x -w y".into())));
        assert!(!parse("--interactive=false").0.bool("interactive"));
    }

    #[test]
    fn a_list_flag_replaces_its_default_and_then_appends() {
        assert_eq!(parse("").0.list("endpoints"), ["127.0.0.1:2379"]);
        assert_eq!(parse("--endpoints a,b --endpoints c").0.list("endpoints"), ["a", "b", "c"]);
        assert_eq!(parse("--endpoints=").0.list("endpoints"), [""; 0]);
        assert_eq!(parse("--endpoints=\"a,b\",c").0.shown("endpoints"), "[a,b,c]");
    }

    #[test]
    fn errors_match_those_of_pflag() {
        for (line, expected) in [
            ("--nope", "unknown flag: --nope"),
            ("--nope=1", "unknown flag: --nope"),
            ("-z", "unknown shorthand flag: 'z' in -z"),
            ("-iz", "unknown shorthand flag: 'z' in -iz"),
            ("--limit", "flag needs an argument: --limit"),
            ("-w", "flag needs an argument: 'w' in -w"),
            ("---x", "bad flag syntax: ---x"),
            ("--=x", "bad flag syntax: --=x"),
            (
                "--limit x",
                "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                "-i=maybe",
                "invalid argument \"maybe\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (
                "--timeout 3",
                "invalid argument \"3\" for \"--timeout\" flag: time: missing unit in duration \"3\"",
            ),
        ] {
            assert_eq!(parse(line).1, Err(FlagError::Bad(expected.into())), "{line}");
        }
        for line in ["--help", "-h", "-ih", "--help --nope"] {
            assert_eq!(parse(line).1, Err(FlagError::Help), "{line}");
        }
    }
}
