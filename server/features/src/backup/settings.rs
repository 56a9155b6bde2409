//! Object store endpoints and credentials, from the environment.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use chrono::{DateTime, FixedOffset, TimeDelta, Utc};
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey, AmazonS3ConfigKey as Key, AwsCredential, Checksum,
};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{HttpClient, HttpConnector, HttpRequest, HttpRequestBody};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, CredentialProvider, ObjectStore, RetryConfig};
use reqwest::Url;
use tokio::sync::Mutex;

use crate::backup::location::{Cloud, is_host_label};
use crate::backup::{Error, aws_profile};

/// Error messages from a store are truncated to this length.
const MAX_ERROR_CHARS: usize = 600;

/// The variables of this process.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

#[derive(Default)]
pub(crate) struct Settings(Vec<(String, String)>);

impl Settings {
    pub(crate) fn of(cloud: Cloud, environment: impl Iterator<Item = (String, String)>) -> Settings {
        let prefixes: &[&str] = match cloud {
            Cloud::S3 => &["AWS_", "HOME"],
            Cloud::Google => &["GOOGLE_"],
            Cloud::Azure => &["AZURE_", "IDENTITY_ENDPOINT"],
        };
        let own = environment.filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        // Secrets created from files often end with a newline.
        let own = own.map(|(name, value)| (name, value.trim().to_owned()));
        Settings(own.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The file with the store's CAs, and the name of its setting. The value of `flag` precedes AWS's variable.
    pub(crate) fn ca_file(
        &self,
        flag: &'static str,
        given: Option<PathBuf>,
    ) -> Option<(&'static str, PathBuf)> {
        let by_variable = || self.get("AWS_CA_BUNDLE").map(|file| ("AWS_CA_BUNDLE", file.into()));
        given.map(|file| (flag, file)).or_else(by_variable)
    }

    pub(crate) fn selects_profile(&self) -> bool {
        aws_profile::selected(&|name| self.get(name)).is_some()
    }

    /// These settings, and those of the selected AWS profile.
    pub(crate) fn with_profile(&self) -> Result<Settings, Error> {
        let added = aws_profile::read(&|name| self.get(name))?;
        for (name, value) in &added {
            check(name, value)
                .map_err(|why| Error::Setting(format!("the AWS profile's value for {name} {why}")))?;
        }
        Ok(Settings(self.0.iter().cloned().chain(added).collect()))
    }

    /// Builds the client without sending a request.
    pub(crate) fn connect(
        &self,
        cloud: Cloud,
        bucket: &str,
        connector: impl HttpConnector,
    ) -> Result<Box<dyn ObjectStore>, Error> {
        // Google's endpoint can be set only for a whole process, so other clouds are left to the tests of processes.
        #[cfg(test)]
        assert!(
            self.get("AWS_METADATA_ENDPOINT").is_some_and(|url| url.starts_with("http://127.0.0.1:")),
            "a unit test must use S3 with a metadata endpoint on loopback"
        );
        // Only an endpoint set by the operator can use plain HTTP. The connector has the timeouts.
        let client = ClientOptions::new().with_allow_http(true).with_timeout_disabled();
        // The library's own retries would log the responses.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        macro_rules! build {
            ($builder:expr, $name:ident) => {{
                let builder =
                    $builder.with_client_options(client).with_retry(retry).with_http_connector(connector);
                let builder =
                    self.configure(builder, |builder, key, value| builder.with_config(key, value))?;
                Box::new(
                    builder.$name(bucket).build().map_err(|error| Error::Setting(self.describe(&error)))?,
                )
            }};
        }
        Ok(match cloud {
            Cloud::S3 => {
                let builder =
                    self.configure(self.s3_builder(), |builder, key, value| builder.with_config(key, value))?;
                let options =
                    self.configure(client.clone(), |options, key: AmazonS3ConfigKey, value| match key {
                        AmazonS3ConfigKey::Client(key) => options.with_config(key, value),
                        _ => options,
                    })?;
                // The agent of Pod Identity serves plain HTTP, whatever the store may use.
                let connect = || connector.connect(&options.with_allow_http(true));
                let builder = add_if_selected(builder, connect)
                    .map_err(|error| Error::Setting(self.describe(&error)))?;
                build!(builder, with_bucket_name)
            }
            Cloud::Google => build!(GoogleCloudStorageBuilder::new(), with_bucket_name),
            Cloud::Azure => build!(MicrosoftAzureBuilder::new(), with_container_name),
        })
    }

    /// Object Lock requires a checksum with every write. AWS's own variable turns it off for stores that reject it.
    fn s3_builder(&self) -> AmazonS3Builder {
        match self.get("AWS_REQUEST_CHECKSUM_CALCULATION") {
            Some(mode) if mode.eq_ignore_ascii_case("when_required") => AmazonS3Builder::new(),
            _ => AmazonS3Builder::new().with_checksum_algorithm(Checksum::SHA256),
        }
    }

    fn configure<B, K: FromStr>(&self, mut builder: B, set: impl Fn(B, K, &str) -> B) -> Result<B, Error> {
        for (name, value) in &self.0 {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                check(name, value).map_err(|why| Error::Setting(format!("the variable {name} {why}")))?;
                builder = set(builder, key, value);
            }
        }
        Ok(builder)
    }

    /// Formats an error and its root cause on one line, without secrets.
    pub(crate) fn describe(&self, error: &dyn std::error::Error) -> String {
        let mut text = error.to_string();
        let cause = std::iter::successors(error.source(), |error| error.source()).last();
        if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
            text = format!("{text}: {cause}");
        }
        // Error documents can echo the request, including tokens.
        if let Some((before, document)) = text.split_once('<') {
            text = format!("{before}{}", error_code(document).unwrap_or_default());
        }
        // A query string may contain a signature or a token.
        let expected = text.split_whitespace().filter_map(|word| word.split('?').next());
        text = expected.collect::<Vec<_>>().join(" ");
        for (name, value) in &self.0 {
            if ["_KEY", "_SECRET", "_TOKEN", "_BASE64", "_PROXY_URL"].iter().any(|end| name.ends_with(end)) {
                text = text.replace(value, &format!("${name}"));
            }
        }
        text.chars().take(MAX_ERROR_CHARS).collect()
    }
}

/// The code in a store's XML error document, such as `SlowDown`.
pub(crate) fn error_code(document: &str) -> Option<&str> {
    let (code, _) = document.split_once("<Code>")?.1.split_once('<')?;
    Some(code).filter(|code| code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric() || c == '.'))
}

/// Rejects values that cannot go into a request, because the library panics on them.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let ends = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
    if ends(&["_ENDPOINT", "_ENDPOINT_URL", "_URL_S3", "_URL_STS", "_BASE_URL"]) && !name.contains("_USE_") {
        let is_url = ["http://", "https://"].iter().any(|scheme| value.starts_with(scheme))
            && !value.contains(":///")
            && value.chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_[]".contains(c))
            && Url::parse(value).is_ok();
        return is_url.then_some(()).ok_or("must be a URL such as https://host:port, without credentials");
    }
    if ends(&["_REGION", "_ACCOUNT_NAME"]) && !is_host_label(value) {
        return Err("may have only letters, digits, '.', '-' and '_'");
    }
    if ends(&["_KEY_ID", "_TOKEN"]) && !value.chars().all(|c| c.is_ascii_graphic()) {
        return Err("has a space, or a character that is not printable ASCII");
    }
    Ok(())
}

/// Credentials are renewed this long before they expire.
const MIN_LIFETIME: TimeDelta = TimeDelta::minutes(5);

type Expiring = (Arc<AwsCredential>, DateTime<FixedOffset>);

#[derive(Debug)]
struct PodIdentity {
    url: String,
    token_file: String,
    client: HttpClient,
    cached: Mutex<Option<Expiring>>,
}

/// The credentials of EKS Pod Identity. The library's own provider starts a thread to read the token, and aborts the
/// process if that fails.
///
/// Keeps the library's order of the sources of credentials.
fn add_if_selected(
    builder: AmazonS3Builder,
    connect: impl FnOnce() -> object_store::Result<HttpClient>,
) -> object_store::Result<AmazonS3Builder> {
    let get = |key| builder.get_config_value(&key);
    let earlier = [Key::AccessKeyId, Key::SecretAccessKey, Key::ContainerCredentialsRelativeUri]
        .into_iter()
        .find_map(get);
    let earlier = earlier.or(get(Key::WebIdentityTokenFile).and(get(Key::RoleArn)));
    let own = get(Key::ContainerCredentialsFullUri).zip(get(Key::ContainerAuthorizationTokenFile));
    let (None, Some((url, token_file))) = (earlier, own) else { return Ok(builder) };
    let provider = PodIdentity { url, token_file, client: connect()?, cached: Mutex::default() };
    Ok(builder.with_credentials(Arc::new(provider)))
}

impl PodIdentity {
    async fn fetch(&self) -> Result<Expiring, Box<dyn std::error::Error + Send + Sync>> {
        let token = std::fs::read_to_string(&self.token_file)
            .map_err(|error| format!("cannot read the token file {}: {error}", self.token_file))?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = self.url.parse()?;
        request.headers_mut().insert("authorization", token.trim().parse()?);
        let response = self.client.execute(request).await?;
        if !response.status().is_success() {
            return Err(
                format!("the request for credentials failed with status {}", response.status()).into()
            );
        }
        let fields: serde_json::Value = serde_json::from_slice(&response.into_body().bytes().await?)?;
        let field = |name: &str| {
            fields[name].as_str().map(str::to_owned).ok_or_else(|| format!("the credentials have no {name}"))
        };
        let (key_id, secret_key) = (field("AccessKeyId")?, field("SecretAccessKey")?);
        let credential = AwsCredential { key_id, secret_key, token: Some(field("Token")?) };
        Ok((Arc::new(credential), DateTime::parse_from_rfc3339(&field("Expiration")?)?))
    }
}

#[async_trait::async_trait]
impl CredentialProvider for PodIdentity {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        let valid = match cached.take().filter(|(_, expiry)| *expiry > Utc::now() + MIN_LIFETIME) {
            Some(valid) => valid,
            None => {
                self.fetch().await.map_err(|source| object_store::Error::Generic { store: "S3", source })?
            }
        };
        Ok(Arc::clone(&cached.insert(valid).0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use futures_util::FutureExt as _;
    use object_store::ClientConfigKey::{AllowHttp, UserAgent};
    use object_store::client::{HttpClient, HttpError, HttpResponse, HttpService};

    use super::*;
    use crate::backup::transport::Transport;

    #[derive(Debug)]
    struct Recorder(Sender<[String; 2]>);

    impl HttpConnector for Recorder {
        fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
            self.0.send([UserAgent, AllowHttp].map(|key| options.get_config_value(&key).unwrap())).unwrap();
            Transport { ca_file: None }.connect(options)
        }
    }

    /// No request is sent.
    #[test]
    fn pod_identity_uses_the_client_options_but_always_allows_http() {
        let variables = [
            ("AWS_ENDPOINT", "https://127.0.0.1:1"),
            ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:1"),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "/dev/null"),
            ("AWS_USER_AGENT", "own"),
            ("AWS_ALLOW_HTTP", "false"),
        ];
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (sender, clients) = channel();
        Settings::of(Cloud::S3, variables).connect(Cloud::S3, "bucket", Recorder(sender)).unwrap();
        assert_eq!(Vec::from_iter(clients.try_iter()), [["own", "true"], ["own", "false"]]);
    }

    /// Its credentials expire in the year that the token names.
    #[derive(Debug)]
    struct Agent;

    #[async_trait::async_trait]
    impl HttpService for Agent {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let year = request.headers()["authorization"].to_str().unwrap();
            let expiry = format!("{year}-01-01T00:00:00Z");
            let body = serde_json::json!({"AccessKeyId": year, "SecretAccessKey": "s", "Token": "t", "Expiration": expiry});
            Ok(HttpResponse::new(body.to_string().into()))
        }
    }

    #[test]
    fn credentials_are_renewed_with_the_current_token_and_keys_precede_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let builder = AmazonS3Builder::new()
            .with_bucket_name("bucket")
            .with_endpoint("http://127.0.0.1:1")
            .with_metadata_endpoint("http://127.0.0.1:1")
            .with_http_connector(crate::backup::transport::Transport { ca_file: None })
            .with_config(Key::ContainerCredentialsFullUri, "http://127.0.0.1:1")
            .with_config(Key::ContainerAuthorizationTokenFile, file.path().to_str().unwrap());
        add_if_selected(builder.clone().with_access_key_id("id"), || unreachable!()).unwrap();
        let store = add_if_selected(builder, || Ok(HttpClient::new(Agent))).unwrap().build().unwrap();
        for (token, expected) in
            [("invalid", None), ("2001", Some("2001")), ("9001\n", Some("9001")), ("9002", Some("9001"))]
        {
            std::fs::write(&file, token).unwrap();
            let found = store.credentials().get_credential().now_or_never().unwrap().ok();
            assert_eq!(found.as_ref().map(|found| &*found.key_id), expected);
        }
    }
}
