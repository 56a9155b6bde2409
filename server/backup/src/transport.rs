//! The HTTP client for object stores, and the CAs that it trusts.

use std::path::{Path, PathBuf};
use std::time::Duration;

use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{NoProxy, Proxy};

use crate::error::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Missing or invalid CAs fail each HTTPS request, but not the creation of the client.
#[derive(Debug)]
pub(crate) struct Transport {
    /// Replaces the system's CAs. With the name of its setting.
    pub(crate) ca_file: Option<(&'static str, PathBuf)>,
}

#[derive(Debug)]
struct PlainHttpOnly {
    client: HttpClient,
    /// Why HTTPS cannot be used.
    reason: String,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // Fails if a provider is already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let library = ReqwestConnector::default();
        let client = match &self.ca_file {
            Some((setting, file)) => trusting(file, options).map_err(|why| format!("{setting}: {why}")),
            None => library.connect(options).map_err(|_| {
                "this system has no CA certificates: install them, or name the store's CA with --backup-ca-file".into()
            }),
        };
        client.or_else(|reason| {
            // Any other invalid option fails here again.
            let client = library.connect(&options.clone().with_no_system_certificates(true))?;
            Ok(HttpClient::new(PlainHttpOnly { client, reason }))
        })
    }
}

#[async_trait::async_trait]
impl HttpService for PlainHttpOnly {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.uri().scheme_str() == Some("https") {
            return Err(HttpError::new(HttpErrorKind::Unknown, Error::Setting(self.reason.clone())));
        }
        self.client.execute(request).await
    }
}

/// Loads a PEM file of CAs. Unlike the library's verifier, this one also accepts a self-signed CA as a server's own.
pub(crate) fn tls_config(ca_file: &Path, skip_verify: bool) -> Result<rustls::ClientConfig, String> {
    let settings =
        tls::Settings { cacert: Some(ca_file.to_owned()), skip_verify, ..tls::Settings::default() };
    let mut config = settings.config().map_err(|error| error.to_string())?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn trusting(ca_file: &Path, options: &ClientOptions) -> Result<HttpClient, String> {
    let option = |key| options.get_config_value(&key);
    let is_set = |key| option(key).is_some_and(|value| text::parse_bool(value.as_bytes()) == Ok(true));
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls_config(ca_file, is_set(ClientConfigKey::AllowInvalidCertificates))?)
        .user_agent(option(ClientConfigKey::UserAgent).unwrap_or_else(|| "graven".to_owned()))
        .https_only(option(ClientConfigKey::AllowHttp).is_some_and(|value| value == "false"))
        .connect_timeout(CONNECT_TIMEOUT)
        .http1_only()
        // Decompression would hide the size of an object.
        .no_gzip()
        .no_brotli()
        .no_zstd()
        .no_deflate();
    if let Some(url) = option(ClientConfigKey::ProxyUrl) {
        let excludes = option(ClientConfigKey::ProxyExcludes).and_then(|list| NoProxy::from_string(&list));
        builder =
            builder.proxy(Proxy::all(url).map_err(|_| "the proxy's URL is invalid")?.no_proxy(excludes));
    }
    builder.build().map(HttpClient::new).map_err(|error| error.to_string())
}
