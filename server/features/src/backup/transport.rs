//! The HTTP client for object stores, and the CAs that it trusts. Certificates are verified as on all other ports.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use net::tls;
use object_store::client::{
    DnsFuture, DnsResolver, HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, NoProxy, Proxy};
use rustls::ClientConfig;

use crate::backup::Error;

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

/// The libraries' own resolvers abort the process if they cannot start a thread.
#[derive(Debug)]
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let found = DnsResolver::resolve(self, name.as_str());
        Box::pin(async { Ok(Box::new(found.await?.into_iter().map(|ip| SocketAddr::new(ip, 0))) as Addrs) })
    }
}

impl DnsResolver for Resolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let authority = format!("{host}:0");
        Box::pin(
            async move { Ok(net::dial::lookup_host(&authority).await?.iter().map(SocketAddr::ip).collect()) },
        )
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // Fails if a provider is already installed.
        let _ = net::tls::provider().install_default();
        let options = &options.clone().with_dns_resolver(Arc::new(Resolver));
        // The library's client rejects invalid options. Without CAs, it serves only plain HTTP.
        let plain =
            || ReqwestConnector::default().connect(&options.clone().with_no_system_certificates(true));
        let skip_verify = is_set(options, ClientConfigKey::AllowInvalidCertificates);
        let client = match &self.ca_file {
            Some((setting, file)) => tls_config(file, skip_verify)
                .and_then(|config| client(config, options))
                .map_err(|why| format!("{setting}: {why}")),
            None => {
                plain()?;
                system_tls_config(options, skip_verify).and_then(|config| client(config, options))
            }
        };
        client.or_else(|reason| Ok(HttpClient::new(PlainHttpOnly { client: plain()?, reason })))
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

/// Loads a PEM file of CAs. A self-signed CA is also accepted as a server's own certificate.
pub(crate) fn tls_config(ca_file: &Path, skip_verify: bool) -> Result<ClientConfig, String> {
    let settings =
        tls::Settings { cacert: Some(ca_file.to_owned()), skip_verify, ..tls::Settings::default() };
    settings.config().map_err(|error| error.to_string())
}

/// Trusts the system's CAs and the proxy's.
fn system_tls_config(options: &ClientOptions, skip_verify: bool) -> Result<ClientConfig, String> {
    if skip_verify {
        return tls::Settings { skip_verify, ..tls::Settings::default() }
            .config()
            .map_err(|error| error.to_string());
    }
    let option = |key| options.get_config_value(&key);
    let mut cas =
        if is_set(options, ClientConfigKey::NoSystemCertificates) { Vec::new() } else { tls::system_roots() };
    if let Some(pem) = option(ClientConfigKey::ProxyUrl).and(option(ClientConfigKey::ProxyCaCertificate)) {
        cas.extend(tls::certificates(pem.as_bytes()).map_err(|why| format!("the proxy's CA: {why}"))?);
    }
    if cas.is_empty() {
        return Err(
            "this system has no CA certificates: install them, or name the store's CA with --backup-ca-file"
                .into(),
        );
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(tls::provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.dangerous().with_custom_certificate_verifier(tls::server_verifier(cas)).with_no_client_auth())
}

/// Accepts the library's spellings of true, and Go's.
fn is_set(options: &ClientOptions, key: ClientConfigKey) -> bool {
    let value = options.get_config_value(&key).unwrap_or_default();
    base::text::parse_bool(value.as_bytes()) == Ok(true)
        || ["true", "on", "yes", "y"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// The library's own client cannot use another verifier.
fn client(mut config: ClientConfig, options: &ClientOptions) -> Result<HttpClient, String> {
    let option = |key| options.get_config_value(&key);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(config)
        .user_agent(option(ClientConfigKey::UserAgent).unwrap_or_else(|| "graven".to_owned()))
        .https_only(option(ClientConfigKey::AllowHttp).is_some_and(|value| value == "false"))
        .dns_resolver(Arc::new(Resolver))
        .http1_only()
        // Decompression would hide the size of an object.
        .no_gzip()
        .no_brotli()
        .no_zstd()
        .no_deflate();
    for (key, set) in [
        (ClientConfigKey::Timeout, ClientBuilder::timeout as fn(_, _) -> _),
        (ClientConfigKey::ConnectTimeout, ClientBuilder::connect_timeout),
        (ClientConfigKey::ReadTimeout, ClientBuilder::read_timeout),
        (ClientConfigKey::PoolIdleTimeout, ClientBuilder::pool_idle_timeout),
    ] {
        if let Some(timeout) = option(key).and_then(|value| humantime::parse_duration(&value).ok()) {
            builder = set(builder, timeout);
        }
    }
    if let Some(count) = option(ClientConfigKey::PoolMaxIdlePerHost).and_then(|value| value.parse().ok()) {
        builder = builder.pool_max_idle_per_host(count);
    }
    if let Some(url) = option(ClientConfigKey::ProxyUrl) {
        let excludes = option(ClientConfigKey::ProxyExcludes).and_then(|list| NoProxy::from_string(&list));
        builder =
            builder.proxy(Proxy::all(url).map_err(|_| "the proxy's URL is invalid")?.no_proxy(excludes));
    }
    builder.build().map(HttpClient::new).map_err(|error| error.to_string())
}
