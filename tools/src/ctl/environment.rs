//! Sets flags from `ETCDCTL_*` variables. A flag set both ways is an error; an unknown variable causes a warning.

use super::log;
use crate::cli::{Code, Exit, Flag, Flags, Mode};

const PREFIX: &str = "ETCDCTL_";
/// The watch command reads these itself.
const WATCH_ONLY: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

pub(crate) fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Detects values mangled by an env file. User names and passwords may contain any character.
fn mangled_reason(flag: &str, value: &str) -> Option<&'static str> {
    let within = |quote| value.len() > 1 && value.starts_with(quote) && value.ends_with(quote);
    match flag {
        "user" | "password" => None,
        _ if value.contains('\r') => {
            Some("it contains a carriage return, as in a file with Windows line endings")
        }
        _ if within('"') || within('\'') => {
            Some("the quotes are part of the value, as with docker --env-file")
        }
        _ => None,
    }
}

/// Sets flags from `variables` and returns the warnings. Native mode rejects an invalid value; etcdctl ignores it.
pub(crate) fn apply(
    flags: &mut Flags,
    eligible: &[&'static Flag],
    mode: Mode,
    is_watch: bool,
    variables: impl Iterator<Item = (String, String)>,
) -> Result<Vec<String>, Exit> {
    let given: Vec<_> =
        eligible.iter().filter(|flag| flags.is_changed(flag.name)).map(|f| variable(f.name)).collect();
    let mut warnings = Vec::new();
    for (name, value) in variables {
        if !name.starts_with(PREFIX) {
            continue;
        }
        if given.contains(&name) {
            let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                           (either unset environment variable or disable flag))";
            warnings.push(log::line("fatal", "", message, &[("environment-variable", &name)]));
            return Err(Exit { code: Code::Error, text: warnings.concat() });
        }
        let used = !value.is_empty()
            && match eligible.iter().find(|flag| variable(flag.name) == name) {
                Some(flag) => {
                    let parse_error = flags.set(flag.name, value.as_bytes()).err();
                    let why = mangled_reason(flag.name, &value).map(str::to_owned).or(parse_error);
                    if let (Some(why), Mode::Native) = (why, mode) {
                        return Err(Exit::bad_args(format!("invalid value {value:?} for {name}: {why}")));
                    }
                    true
                }
                None => is_watch && WATCH_ONLY.contains(&name.as_str()),
            };
        if !used {
            let shown = format!("{name}={value}");
            warnings.push(log::line(
                "warn",
                "",
                "unrecognized environment variable",
                &[("environment-variable", &shown)],
            ));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Kind;

    static KNOWN: [Flag; 2] = [
        Flag::new("command-timeout", Kind::Duration(5_000_000_000), ""),
        Flag::new("endpoints", Kind::List(&["a"]), ""),
    ];

    fn run(args: &[&str], is_watch: bool, variables: &[(&str, &str)]) -> (Flags, Result<String, Exit>) {
        run_as(Mode::Etcd, args, is_watch, variables)
    }

    fn run_as(
        mode: Mode,
        args: &[&str],
        is_watch: bool,
        variables: &[(&str, &str)],
    ) -> (Flags, Result<String, Exit>) {
        let mut flags = Flags::new(&KNOWN);
        flags.parse(&args.iter().map(|arg| arg.as_bytes().to_vec()).collect::<Vec<_>>()).unwrap();
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let eligible: Vec<_> = KNOWN.iter().collect();
        let result =
            apply(&mut flags, &eligible, mode, is_watch, variables).map(|warnings| warnings.concat());
        (flags, result)
    }

    #[test]
    fn sets_flags_and_warns_about_unknown_variables() {
        let (flags, warnings) = run(
            &[],
            false,
            &[
                ("ETCDCTL_ENDPOINTS", "x,y"),
                ("ETCDCTL_NOPE", "1"),
                ("HOME", "/"),
                ("ETCDCTL_COMMAND_TIMEOUT", ""),
            ],
        );
        assert_eq!(flags.list("endpoints"), ["x", "y"]);
        let warnings = warnings.unwrap();
        assert!(warnings.contains("\"environment-variable\":\"ETCDCTL_NOPE=1\""), "{warnings}");
        assert!(warnings.contains("\"environment-variable\":\"ETCDCTL_COMMAND_TIMEOUT=\""), "{warnings}");
        assert_eq!(warnings.lines().count(), 2);
    }

    #[test]
    fn a_flag_given_both_ways_is_an_error() {
        let (_, result) = run(&["--endpoints", "z"], false, &[("ETCDCTL_ENDPOINTS", "x")]);
        let exit = result.unwrap_err();
        assert_eq!(exit.code, Code::Error);
        assert!(
            exit.text.contains("\"level\":\"fatal\"") && exit.text.contains("ETCDCTL_ENDPOINTS"),
            "{}",
            exit.text
        );
    }

    #[test]
    fn an_invalid_value_sets_zero_as_in_pflag() {
        let (flags, warnings) = run(&[], false, &[("ETCDCTL_COMMAND_TIMEOUT", "soon")]);
        assert_eq!((flags.duration("command-timeout"), warnings.unwrap().as_str()), (0, ""));
    }

    #[test]
    fn native_mode_explains_an_invalid_value() {
        for (variable, value, mangled_reason) in [
            ("ETCDCTL_COMMAND_TIMEOUT", "soon", "soon"),
            ("ETCDCTL_COMMAND_TIMEOUT", "\"5s\"", "the quotes are part of the value"),
            ("ETCDCTL_ENDPOINTS", "a:1\r", "carriage return"),
        ] {
            let exit = run_as(Mode::Native, &[], false, &[(variable, value)]).1.unwrap_err();
            assert!(exit.code == Code::BadArgs && exit.text.contains(variable), "{}", exit.text);
            assert!(exit.text.contains(mangled_reason), "{}", exit.text);
        }
    }

    #[test]
    fn only_the_watch_command_accepts_the_watch_variables() {
        let variables = [("ETCDCTL_WATCH_KEY", "k")];
        assert_eq!(run(&[], true, &variables).1.unwrap(), "");
        assert!(run(&[], false, &variables).1.unwrap().contains("unrecognized"));
    }
}
