//! Endpoints and credentials of an object store, from the environment.

use std::str::FromStr;

use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use crate::Error;
use crate::location::{Cloud, is_plain};

/// Of what a store says when it refuses, no more is repeated.
const MOST_CHARACTERS: usize = 600;

/// The variables that are about one cloud.
#[derive(Default)]
pub(crate) struct Settings(Vec<(String, String)>);

impl Settings {
    pub(crate) fn of(cloud: Cloud, environment: impl Iterator<Item = (String, String)>) -> Settings {
        let prefixes: &[&str] = match cloud {
            Cloud::S3 => &["AWS_"],
            Cloud::Google => &["GOOGLE_"],
            Cloud::Azure => &["AZURE_", "IDENTITY_ENDPOINT"],
        };
        let own = environment.filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        // Secrets that were made from files tend to end with a line break.
        let own = own.map(|(name, value)| (name, value.trim().to_owned()));
        Settings(own.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Sends nothing yet.
    pub(crate) fn connect(&self, cloud: Cloud, bucket: &str) -> Result<Box<dyn ObjectStore>, Error> {
        // Fails where there is one already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Only an endpoint that the operator has named can be without TLS.
        let client = ClientOptions::new().with_allow_http(true);
        // The library would log the answers that it tries again after.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        macro_rules! build {
            ($builder:ty, $name:ident) => {{
                let builder = <$builder>::new().with_client_options(client).with_retry(retry);
                let builder =
                    self.configure(builder, |builder, key, value| builder.with_config(key, value))?;
                Box::new(
                    builder.$name(bucket).build().map_err(|error| Error::Setting(self.describe(&error)))?,
                )
            }};
        }
        Ok(match cloud {
            Cloud::S3 => build!(AmazonS3Builder, with_bucket_name),
            Cloud::Google => build!(GoogleCloudStorageBuilder, with_bucket_name),
            Cloud::Azure => build!(MicrosoftAzureBuilder, with_container_name),
        })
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

    /// An error and its first cause in one line, without secrets.
    pub(crate) fn describe(&self, error: &dyn std::error::Error) -> String {
        let mut text = error.to_string();
        let cause = std::iter::successors(error.source(), |error| error.source()).last();
        if let Some(cause) = cause.map(ToString::to_string).filter(|cause| !text.contains(cause)) {
            text = format!("{text}: {cause}");
        }
        // Stores repeat the request, tokens included, in the document that refuses it.
        if let Some((before, document)) = text.split_once('<') {
            let code = document.split_once("<Code>").and_then(|(_, code)| code.split('<').next());
            text = format!("{before}{}", code.unwrap_or_default());
        }
        // A query may have a signature or a token.
        let words = text.split_whitespace().filter_map(|word| word.split('?').next());
        text = words.collect::<Vec<_>>().join(" ");
        for (name, value) in &self.0 {
            if ["_KEY", "_SECRET", "_TOKEN", "_BASE64", "_PROXY_URL"].iter().any(|end| name.ends_with(end)) {
                text = text.replace(value, &format!("${name}"));
            }
        }
        text.chars().take(MOST_CHARACTERS).collect()
    }
}

/// The library panics over values that can't be put into a request.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let ends = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
    if ends(&["_ENDPOINT", "_ENDPOINT_URL", "_URL_S3", "_URL_STS", "_BASE_URL"]) && !name.contains("_USE_") {
        let is_url = ["http://", "https://"].iter().any(|scheme| value.starts_with(scheme))
            && !value.contains(":///")
            && value.chars().all(|c| c.is_ascii_alphanumeric() || ":/.-_[]".contains(c))
            && Url::parse(value).is_ok();
        return is_url.then_some(()).ok_or("must be a URL such as https://host:port, without credentials");
    }
    if ends(&["_REGION", "_ACCOUNT_NAME"]) && !is_plain(value) {
        return Err("may have only letters, digits, '.', '-' and '_'");
    }
    if ends(&["_KEY_ID", "_TOKEN"]) && !value.chars().all(|c| c.is_ascii_graphic()) {
        return Err("has a space, or a character that is not printable ASCII");
    }
    Ok(())
}
