//! The flags for logging and distributed tracing.

use std::path::PathBuf;
use std::time::Duration;

use net::spans;

use super::command_line::Flags;
use super::{ConfigError, reject};

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// The minimum level, by etcd's name.
    pub level: String,
    /// The format of the lines.
    pub format: LogFormat,
    /// Every line goes to all outputs.
    pub outputs: Vec<LogOutput>,
    /// How the log file is rotated, if at all.
    pub rotation: Option<Rotation>,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object a line.
    Json,
    /// Tab-separated fields.
    Console,
}

/// A destination for log lines.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file to append to.
    File(PathBuf),
    /// systemd's journal.
    Journal,
}

/// When a log file is rotated, and how old files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated before it exceeds this size.
    pub largest_bytes: u64,
    /// Older files are removed; 0 keeps them.
    pub days: u64,
    /// The number of old files to keep; 0 keeps all.
    pub backups: usize,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

const MEBIBYTE: u64 = 1 << 20;
const DEFAULT_MEBIBYTES: u64 = 100;

impl Logging {
    /// Reads the logging flags.
    pub fn from_flags(flags: &Flags) -> Result<Logging, ConfigError> {
        match flags.text("logger") {
            "zap" => {}
            "capnslog" => return reject("--logger=capnslog is removed in v3.5"),
            other => return reject(format!("unknown logger option {other:?}")),
        }
        let names = names(flags);
        if names.len() > 1 && names.contains(&"default") {
            return reject("multi logoutput for \"default\" is not supported yet");
        }
        let rotation = match flags.bool("enable-log-rotation") {
            true => Some(rotation(&names, flags)?),
            false => None,
        };
        if names.len() > 1 && names.contains(&"systemd/journal") {
            let list = names.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(" ");
            return reject(format!(
                "running with systemd/journal but other '--log-outputs' values ([{list}]) are configured with 'default'; override 'default' value with something else"
            ));
        }
        let level = level(flags.text("log-level"))?;
        let format = match flags.text("log-format") {
            "json" | "" => LogFormat::Json,
            "console" => LogFormat::Console,
            other => return reject(format!("unknown log format: {other}, supported values json, console")),
        };
        Ok(Logging { level, format, outputs: outputs(&names)?, rotation })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuditSettings {
    pub(crate) path: PathBuf,
    pub(crate) logs_reads: bool,
    /// Without the flag, the empty prefix.
    pub(crate) prefixes: Vec<String>,
    pub(crate) rotation: Option<Rotation>,
    /// The files of `--log-outputs`.
    pub(crate) log_files: Vec<PathBuf>,
}

impl AuditSettings {
    /// Logs every call.
    #[cfg(test)]
    pub(crate) fn of_path(path: PathBuf) -> AuditSettings {
        AuditSettings {
            path,
            logs_reads: true,
            prefixes: vec![String::new()],
            rotation: None,
            log_files: Vec::new(),
        }
    }

    pub(crate) fn from_flags(flags: &Flags) -> Result<Option<AuditSettings>, ConfigError> {
        let [path, calls, list] =
            ["path", "calls", "prefixes"].map(|f| flags.text(&format!("audit-log-{f}")));
        let Logging { outputs, rotation, .. } = Logging::from_flags(flags)?;
        let prefixes: Vec<_> = list.split(',').map(str::trim).map(str::to_owned).collect();
        if !matches!(calls, "all" | "writes") {
            reject(format!("--audit-log-calls must be all or writes (set to {calls:?})"))
        } else if path.is_empty() && calls == "all" && list.is_empty() {
            Ok(None)
        } else if path.is_empty() {
            reject("--audit-log-calls and --audit-log-prefixes need --audit-log-path")
        } else if !list.is_empty() && prefixes.iter().any(String::is_empty) {
            reject(format!("--audit-log-prefixes has an empty prefix (set to {list:?})"))
        } else if outputs.contains(&LogOutput::File(path.into())) {
            reject("--audit-log-path must not be one of --log-outputs")
        } else {
            let path = PathBuf::from(match path {
                "-" | "stdout" => "/dev/stdout",
                "stderr" => "/dev/stderr",
                path => path,
            });
            let file = |output| if let LogOutput::File(path) = output { Some(path) } else { None };
            let log_files = outputs.into_iter().filter_map(file).collect();
            Ok(Some(AuditSettings { path, logs_reads: calls == "all", prefixes, rotation, log_files }))
        }
    }
}

/// The values of `--log-outputs`, sorted and without duplicates.
fn names(flags: &Flags) -> Vec<&str> {
    let mut names: Vec<&str> = flags.text("log-outputs").split(',').collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn level(given: &str) -> Result<String, ConfigError> {
    let level = match given.to_ascii_lowercase().as_str() {
        "" => "info".to_owned(),
        "warning" => "warn".to_owned(),
        other => other.to_owned(),
    };
    match ["debug", "info", "warn", "error", "dpanic", "panic", "fatal"].contains(&level.as_str()) {
        true => Ok(level),
        // etcd panics, and a Go panic exits with 2.
        false => Err(ConfigError { text: format!("unrecognized level: {given:?}"), exit_code: 2 }),
    }
}

fn outputs(names: &[&str]) -> Result<Vec<LogOutput>, ConfigError> {
    // `/dev/null` disables the other outputs too.
    if names.contains(&"/dev/null") {
        return Ok(Vec::new());
    }
    let mut outputs = Vec::new();
    for name in names {
        outputs.push(match *name {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            path => match scheme(path) {
                None => LogOutput::File(PathBuf::from(path)),
                Some("file") => {
                    LogOutput::File(PathBuf::from(path["file:".len()..].trim_start_matches("//")))
                }
                Some(scheme) => {
                    return reject(format!("open sink {path:?}: no sink found for scheme {scheme:?}"));
                }
            },
        });
    }
    outputs.sort();
    outputs.dedup();
    Ok(outputs)
}

/// The scheme of a URL. A path that starts with `/` has none.
fn scheme(path: &str) -> Option<&str> {
    let (scheme, _) = path.split_once(':')?;
    let mut letters = scheme.bytes();
    let begins = letters.next().is_some_and(|first| first.is_ascii_alphabetic());
    (begins && letters.all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))).then_some(scheme)
}

fn rotation(names: &[&str], flags: &Flags) -> Result<Rotation, ConfigError> {
    let json = flags.text("log-rotation-config-json");
    let files = names.iter().filter(|name| !["default", "stderr", "stdout"].contains(name)).count();
    if files > 1 || files == 0 && names.len() == 1 && flags.text("audit-log-path").is_empty() {
        return reject("--log-outputs requires a single file path when --log-rotate-config-json is defined");
    }
    let malformed =
        |reason: String| ConfigError::new(format!("improperly formatted log rotation config: {reason}"));
    let settings: serde_json::Value = serde_json::from_str(json).map_err(|error| {
        malformed(if error.is_eof() { "unexpected end of JSON input".to_owned() } else { error.to_string() })
    })?;
    let wrong = |name: &str, value: &serde_json::Value, wanted: &str| {
        let kind = match value {
            serde_json::Value::Bool(_) => "bool",
            serde_json::Value::Number(_) => "number",
            serde_json::Value::String(_) => "string",
            serde_json::Value::Array(_) => "array",
            _ => "object",
        };
        ConfigError::new(format!(
            "invalid log rotation config: json: cannot unmarshal {kind} into Go struct field logRotationConfig.Logger.{name} of type {wanted}"
        ))
    };
    let number = |name: &str| match &settings[name] {
        serde_json::Value::Null => Ok(0),
        // A negative number counts as 0.
        value => value.as_i64().map(|number| number.max(0) as u64).ok_or_else(|| wrong(name, value, "int")),
    };
    let boolean = |name: &str| match &settings[name] {
        serde_json::Value::Null => Ok(false),
        value => value.as_bool().ok_or_else(|| wrong(name, value, "bool")),
    };
    // File names are in UTC regardless of this setting.
    boolean("localtime")?;
    let mebibytes = match number("maxsize")? {
        0 => DEFAULT_MEBIBYTES,
        given => given,
    };
    Ok(Rotation {
        largest_bytes: mebibytes.saturating_mul(MEBIBYTE),
        days: number("maxage")?,
        backups: usize::try_from(number("maxbackups")?).unwrap_or(usize::MAX),
        compress: boolean("compress")?,
    })
}

/// etcd's default, which also applies to a value of 0.
const REQUEST: Duration = Duration::from_millis(300);

/// The thresholds for slow-request warnings.
///
/// Work that takes longer than these is logged as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowThresholds {
    /// For applying a request.
    pub apply: Duration,
    /// For a whole request, from arrival to response.
    pub request: Duration,
}

impl SlowThresholds {
    pub(super) fn from_flags(flags: &Flags) -> SlowThresholds {
        let request = match flags.duration("warning-unary-request-duration") {
            Duration::ZERO => REQUEST,
            limit => limit,
        };
        SlowThresholds { apply: flags.duration("warning-apply-duration"), request }
    }
}

const MILLION: i64 = 1_000_000;

/// The other tracing flags are ignored without `--enable-distributed-tracing`.
pub(super) fn traces(
    flags: &Flags,
    warnings: &mut Vec<String>,
) -> Result<Option<spans::Options>, ConfigError> {
    if !flags.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    // etcd's spelling.
    let invalid = |why: &str| reject(format!("distributed tracing configurition is not valid: ({why})"));
    let rate = flags.int("distributed-tracing-sampling-rate");
    let samples_per_million = match rate {
        ..0 => return invalid("tracing sampling rate must be positive"),
        0..=MILLION => rate as u32,
        _ => return invalid("tracing sampling rate must be less than 1000000"),
    };
    let given = flags.text("distributed-tracing-address");
    let address = given.strip_prefix("http://").unwrap_or(given).trim_end_matches('/');
    let is_address = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok());
    if !is_address {
        // etcd also starts, and never reaches its collector.
        warnings.push(format!("traces go nowhere: --distributed-tracing-address {given:?} is no host:port"));
        return Ok(None);
    }
    let instance_id = flags.text("distributed-tracing-instance-id");
    Ok(Some(spans::Options {
        address: address.to_owned(),
        service_name: flags.text("distributed-tracing-service-name").to_owned(),
        instance_id: (!instance_id.is_empty()).then(|| instance_id.to_owned()),
        samples_per_million,
    }))
}

#[cfg(test)]
mod tests {
    use super::super::command_line::Parsed;
    use super::*;

    fn logging(line: &str) -> Result<Logging, ConfigError> {
        match Flags::parse(line.split(' ').filter(|word| !word.is_empty()).map(str::to_owned), []).unwrap() {
            Parsed::Run(flags) => Logging::from_flags(&flags),
            Parsed::Help => panic!("unexpected --help"),
        }
    }

    #[test]
    fn outputs_are_etcds() {
        let file = |path: &str| LogOutput::File(path.into());
        for (list, expected) in [
            ("default", vec![LogOutput::Stderr]),
            ("stdout,stderr,stdout", vec![LogOutput::Stderr, LogOutput::Stdout]),
            ("/var/log/b:c,a.log", vec![file("/var/log/b:c"), file("a.log")]),
            ("file:///tmp/x", vec![file("/tmp/x")]),
            ("/dev/null,stderr", vec![]),
            ("systemd/journal", vec![LogOutput::Journal]),
        ] {
            assert_eq!(logging(&format!("--log-outputs={list}")).unwrap().outputs, expected, "{list}");
        }
    }

    #[test]
    fn levels_are_zaps() {
        for (given, level) in [("", "info"), ("WARN", "warn"), ("warning", "warn"), ("Fatal", "fatal")] {
            assert_eq!(logging(&format!("--log-level={given}")).unwrap().level, level);
        }
        let error = logging("--log-level=loud").unwrap_err();
        assert_eq!((error.to_string().as_str(), error.exit_code()), ("unrecognized level: \"loud\"", 2));
    }

    #[test]
    fn rotation_is_of_one_file() {
        let rotation = |json: &str| {
            let line =
                format!("--enable-log-rotation --log-outputs=stderr,/x --log-rotation-config-json={json}");
            logging(&line).map(|logging| logging.rotation.expect("it is on"))
        };
        let default = Rotation { largest_bytes: 100 << 20, days: 0, backups: 0, compress: false };
        assert_eq!(rotation("{}").unwrap(), default);
        let json = r#"{"maxsize":2,"maxage":3,"maxbackups":4,"localtime":true,"compress":true,"other":1}"#;
        assert_eq!(
            rotation(json).unwrap(),
            Rotation { largest_bytes: 2 << 20, days: 3, backups: 4, compress: true }
        );
        for (json, text) in [
            ("", "improperly formatted log rotation config: unexpected end of JSON input"),
            ("{", "improperly formatted log rotation config: unexpected end of JSON input"),
            (
                r#"{"maxsize":true}"#,
                "invalid log rotation config: json: cannot unmarshal bool into Go struct field logRotationConfig.Logger.maxsize of type int",
            ),
        ] {
            assert_eq!(rotation(json).unwrap_err().to_string(), text);
        }
        let single = "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        for outputs in ["default", "stderr", "/a,/b", "/a,systemd/journal"] {
            let line = format!("--enable-log-rotation --log-outputs={outputs}");
            assert_eq!(logging(&line).unwrap_err().to_string(), single, "{outputs}");
        }
        assert!(logging("--log-rotation-config-json={").unwrap().rotation.is_none());
    }

    #[test]
    fn rejects_conflicting_outputs() {
        for (outputs, text) in [
            ("default,stderr", "multi logoutput for \"default\" is not supported yet"),
            ("http://x/y", "open sink \"http://x/y\": no sink found for scheme \"http\""),
            (
                "systemd/journal,stderr",
                "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \"systemd/journal\"]) are configured with 'default'; override 'default' value with something else",
            ),
        ] {
            assert_eq!(logging(&format!("--log-outputs={outputs}")).unwrap_err().to_string(), text);
        }
    }
}
