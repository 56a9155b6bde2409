//! The credentials of EKS Pod Identity. The library's own provider starts a thread to read the token, and aborts the
//! process if that fails.

use std::sync::Arc;

use chrono::{DateTime, FixedOffset, TimeDelta, Utc};
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use tokio::sync::Mutex;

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

/// Keeps the library's order of the sources of credentials.
pub(crate) fn add_if_selected(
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
    use futures_util::FutureExt as _;
    use object_store::client::{HttpError, HttpResponse, HttpService};

    use super::*;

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
