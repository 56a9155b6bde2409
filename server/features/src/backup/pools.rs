//! Closes the connections of a store's client without replacing that client, which holds the fetched credentials.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

#[derive(Clone, Debug)]
pub(crate) struct Pools {
    pub(crate) transport: Arc<dyn HttpConnector>,
    /// After this is raised, requests use new connections.
    pub(crate) generation: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Pool {
    pools: Pools,
    options: ClientOptions,
    client: Mutex<(HttpClient, u64)>,
}

impl HttpConnector for Pools {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = Mutex::new((self.transport.connect(options)?, 0));
        Ok(HttpClient::new(Pool { pools: self.clone(), options: options.clone(), client }))
    }
}

#[async_trait::async_trait]
impl HttpService for Pool {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let generation = self.pools.generation.load(Ordering::Relaxed);
        let client = {
            let mut current = self.client.lock().unwrap_or_else(PoisonError::into_inner);
            if current.1 != generation {
                let new = self.pools.transport.connect(&self.options);
                *current = (new.map_err(|why| HttpError::new(HttpErrorKind::Connect, why))?, generation);
            }
            current.0.clone()
        };
        client.execute(request).await
    }
}
