//! Reads a profile from AWS's shared files, `~/.aws/credentials` and `~/.aws/config`.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use server_base::encoding;

use crate::backup::{Error, Result};

const MAX_FILE_BYTES: u64 = 4 << 20;
/// With any of these variables, the profile's credentials are not used.
const CREDENTIAL_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE"];
const ENDPOINT_VARIABLES: [&str; 3] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];
/// A profile's key, the variable that it stands for, and the variables that take precedence.
const KEYS: [(&str, &str, &[&str]); 11] = [
    ("aws_access_key_id", "AWS_ACCESS_KEY_ID", &CREDENTIAL_VARIABLES),
    ("aws_secret_access_key", "AWS_SECRET_ACCESS_KEY", &CREDENTIAL_VARIABLES),
    ("aws_session_token", "AWS_SESSION_TOKEN", &CREDENTIAL_VARIABLES),
    ("web_identity_token_file", "AWS_WEB_IDENTITY_TOKEN_FILE", &CREDENTIAL_VARIABLES),
    ("role_arn", "AWS_ROLE_ARN", &CREDENTIAL_VARIABLES),
    ("role_session_name", "AWS_ROLE_SESSION_NAME", &CREDENTIAL_VARIABLES),
    ("region", "AWS_REGION", &["AWS_DEFAULT_REGION"]),
    ("endpoint_url", "AWS_ENDPOINT_URL", &ENDPOINT_VARIABLES),
    ("s3.endpoint_url", "AWS_ENDPOINT_URL_S3", &ENDPOINT_VARIABLES),
    ("ca_bundle", "AWS_CA_BUNDLE", &[]),
    ("request_checksum_calculation", "AWS_REQUEST_CHECKSUM_CALCULATION", &[]),
];
/// Sources of credentials that are not implemented. Ignoring them would use another identity.
const UNSUPPORTED_KEYS: [&str; 6] = [
    "credential_process",
    "credential_source",
    "source_profile",
    "sso_session",
    "sso_start_url",
    "login_session",
];

type Section = BTreeMap<String, String>;

/// Looks up an environment variable that is not empty.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// The shared files are read only if a variable asks for them, so that a stray `~/.aws` cannot redirect a backup.
pub(crate) fn selected(variables: Variables<'_>) -> Option<&str> {
    let names_a_file =
        ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"].iter().any(|name| variables(name).is_some());
    variables("AWS_PROFILE").or(variables("AWS_DEFAULT_PROFILE")).or(names_a_file.then_some("default"))
}

/// The variables that the selected profile adds.
pub(crate) fn read(variables: Variables<'_>) -> Result<Vec<(String, String)>> {
    let Some(name) = selected(variables) else { return Ok(Vec::new()) };
    let is_any_set = |names: &[&str]| names.iter().any(|name| variables(name).is_some());
    let home = Path::new(variables("HOME").unwrap_or("/"));
    let path = |variable, file| match variables(variable) {
        Some(path) => path.strip_prefix("~/").map_or_else(|| PathBuf::from(path), |rest| home.join(rest)),
        None => home.join(".aws").join(file),
    };
    let (credentials, config) =
        (path("AWS_SHARED_CREDENTIALS_FILE", "credentials"), path("AWS_CONFIG_FILE", "config"));
    let (mut secrets, mut settings) = (read_sections(&credentials)?, read_sections(&config)?);
    let configured = settings.remove(&format!("profile {name}")).or_else(|| settings.remove(name));
    let sections = [configured, secrets.remove(name)];
    let needs_credentials = !is_any_set(&CREDENTIAL_VARIABLES);
    let invalid = |why: String| Err(Error::Setting(format!("the AWS profile {name:?} {why}")));
    if needs_credentials && sections == [None, None] && is_any_set(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]) {
        return invalid(format!("is neither in {} nor in {}", credentials.display(), config.display()));
    }
    let mut profile: Section = sections.into_iter().flatten().flatten().collect();
    let services =
        profile.get("services").and_then(|services| settings.remove(&format!("services {services}")));
    profile.extend(services.into_iter().flatten());
    let assumes_role = profile.contains_key("role_arn") && !profile.contains_key("web_identity_token_file");
    let unsupported = UNSUPPORTED_KEYS.into_iter().find(|key| profile.contains_key(*key));
    if let Some(key) = unsupported.or(assumes_role.then_some("role_arn")).filter(|_| needs_credentials) {
        return invalid(format!(
            "has {key}, which is not supported: give it aws_access_key_id and aws_secret_access_key, or use variables"
        ));
    }
    let added = KEYS
        .into_iter()
        .filter(|(_, variable, overrides)| !is_any_set(&[variable]) && !is_any_set(overrides));
    Ok(added.filter_map(|(key, variable, _)| Some((variable.to_owned(), profile.remove(key)?))).collect())
}

/// A missing file is empty.
fn read_sections(path: &Path) -> Result<BTreeMap<String, Section>> {
    let mut saved = Vec::new();
    let unreadable = |why: &dyn std::fmt::Display| {
        Error::Setting(format!("cannot read the AWS profiles in {}: {why}", path.display()))
    };
    match std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut saved)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(unreadable(&error)),
        _ => Ok(parse(&encoding::decode_lossy(&saved).map_err(|why| unreadable(&why))?)),
    }
}

/// An indented key below `parent =` becomes `parent.key`.
pub(crate) fn parse(text: &str) -> BTreeMap<String, Section> {
    let (mut sections, mut section, mut parent) = (BTreeMap::<String, Section>::new(), String::new(), None);
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        if let Some((name, _)) = line.trim_start().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (section, parent) =
                (name.replace('"', "").split_whitespace().collect::<Vec<_>>().join(" "), None);
            sections.entry(section.clone()).or_default();
        } else if let Some((key, value)) = line.split_once('=') {
            let (key, value) =
                (key.trim().to_ascii_lowercase(), value.split_whitespace().collect::<Vec<_>>());
            let value: Vec<&str> =
                value.into_iter().take_while(|word| !word.starts_with(['#', ';'])).collect();
            parent.take_if(|_| !line.starts_with([' ', '\t']));
            let key = match &parent {
                Some(parent) => format!("{parent}.{key}"),
                None if value.is_empty() => parent.insert(key).clone(),
                None => key,
            };
            if !value.is_empty() {
                sections.entry(section.clone()).or_default().insert(key, value.join(" "));
            }
        }
    }
    sections
}
