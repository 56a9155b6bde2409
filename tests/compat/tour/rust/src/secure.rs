//! The checks that need a client certificate and a login.

use std::fs;

use etcd_client::{Certificate, Client, ConnectOptions, GetOptions, Identity, ResignOptions, TlsOptions};

use crate::{TestResult, Tour};

const WRONG: &str = "etcdserver: authentication failed, invalid user ID or password";
const DENIED: &str = "etcdserver: permission denied";

/// A server's endpoint and the TLS configuration to connect with.
pub struct Target {
    endpoint: String,
    tls: TlsOptions,
}

impl Target {
    /// Reads the certificates of `tests/compat/secure/serve.py`.
    pub fn new(endpoint: &str, directory: &str) -> std::io::Result<Self> {
        let read = |name: &str| fs::read(format!("{directory}/{name}"));
        let tls = TlsOptions::new()
            .ca_certificate(Certificate::from_pem(read("ours.pem")?))
            .identity(Identity::from_pem(read("client.pem")?, read("client.key")?));
        Ok(Self { endpoint: format!("https://{endpoint}"), tls })
    }

    pub async fn connect(&self, user: &str, password: &str) -> Result<Client, etcd_client::Error> {
        let options = ConnectOptions::new().with_tls(self.tls.clone()).with_user(user, password);
        Client::connect([&self.endpoint], Some(options)).await
    }
}

impl Tour {
    pub async fn secure(&mut self, server: &Target) -> TestResult {
        let mut root = self.client.clone();
        self.client = server.connect("tour", "secret").await?;
        let got = server.connect("tour", "wrong").await.map(|_| ());
        self.rejected("a wrong password", 3, WRONG, got);
        let got = self.client.put("other", "1", None).await;
        self.rejected("a key without permission", 7, DENIED, got);
        let got = self.client.get("to", Some(GetOptions::new().with_prefix())).await;
        self.rejected("a range wider than the permission", 7, DENIED, got);
        self.lock().await?;
        self.election().await?;
        self.password(server, &mut root).await
    }

    async fn lock(&mut self) -> TestResult {
        let held = self.client.lock("tour/lock", None).await?;
        let mut other = self.client.clone();
        let waiting = tokio::spawn(async move {
            let wanted = other.lock("tour/lock", None).await?;
            other.unlock(wanted.key()).await
        });
        self.client.unlock(held.key()).await?;
        waiting.await??;
        self.checks += 1;
        Ok(())
    }

    async fn election(&mut self) -> TestResult {
        let lease = self.client.lease_grant(60, None).await?.id();
        let won = self.client.campaign("tour/election", "me", lease).await?;
        let leader = self.client.leader("tour/election").await?;
        self.check("leader", leader.kv().map(|kv| kv.value().to_vec()), Some(b"me".to_vec()));
        let key = won.leader().ok_or("a campaign without a leader")?.clone();
        self.client.resign(Some(ResignOptions::new().with_leader(key))).await?;
        let got = self.client.leader("tour/election").await;
        self.rejected("no leader", 2, "election: no leader", got);
        Ok(())
    }

    /// Checks that a password change invalidates existing tokens.
    async fn password(&mut self, server: &Target, root: &mut Client) -> TestResult {
        root.user_change_password("tour", "other").await?;
        let got = self.client.get("tour/a", None).await;
        self.rejected("a token of the old password", 16, "etcdserver: invalid auth token", got);
        let got = server.connect("tour", "secret").await.map(|_| ());
        self.rejected("the old password", 3, WRONG, got);
        let count = server.connect("tour", "other").await?.get("tour/a", None).await?.count();
        self.check("the new password", count, 1);
        Ok(())
    }
}
