//! Helpers that create users and roles, and send requests with their tokens.

use api::authpb::Permission;
use api::etcdserverpb::auth_client::AuthClient;
use api::etcdserverpb::kv_client::KvClient;
use api::etcdserverpb::lease_client::LeaseClient;
use api::etcdserverpb::*;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

use super::member::{Running, put};

/// Creates users over one connection.
pub(crate) struct Users {
    pub(crate) auth: AuthClient<Channel>,
    pub(crate) channel: Channel,
    pub(crate) root: String,
}

pub(crate) fn by<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", MetadataValue::try_from(token).unwrap());
    }
    request
}

impl Users {
    /// Adds root, with the password `root`, and enables authentication.
    pub(crate) async fn begin(member: &Running) -> Users {
        let channel = member.channel().await;
        let auth = AuthClient::new(channel.clone());
        let mut users = Users { auth, channel, root: String::new() };
        users.add("root").await;
        users.auth.user_grant_role(role_of("root", "root")).await.unwrap();
        users.auth.auth_enable(AuthEnableRequest {}).await.unwrap();
        users.root = users.log_in("root").await;
        users
    }

    pub(crate) async fn add(&mut self, name: &str) {
        let (name, password) = (name.to_owned(), name.to_owned());
        let request = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
        self.auth.user_add(by(&self.root, request)).await.unwrap();
    }

    pub(crate) async fn log_in(&mut self, name: &str) -> String {
        let request = AuthenticateRequest { name: name.into(), password: name.into() };
        self.auth.authenticate(request).await.unwrap().into_inner().token
    }

    pub(crate) async fn grant(&mut self, user: &str, perm_type: i32, key: &'static str, end: &'static str) {
        let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
        let name = user.to_owned();
        let _ = self.auth.role_add(by(&self.root, AuthRoleAddRequest { name: name.clone() })).await;
        let granted = AuthRoleGrantPermissionRequest { name, perm };
        self.auth.role_grant_permission(by(&self.root, granted)).await.unwrap();
        self.auth.user_grant_role(by(&self.root, role_of(user, user))).await.unwrap();
    }

    /// Adds a user with one permission, and returns its token.
    pub(crate) async fn with(
        &mut self,
        name: &str,
        perm_type: i32,
        key: &'static str,
        end: &'static str,
    ) -> String {
        self.add(name).await;
        self.grant(name, perm_type, key, end).await;
        self.log_in(name).await
    }

    /// Grants a lease and attaches these keys.
    pub(crate) async fn lease(&mut self, id: i64, keys: &[&str]) {
        let mut lease = LeaseClient::new(self.channel.clone());
        lease.lease_grant(by(&self.root, LeaseGrantRequest { ttl: 1000, id })).await.unwrap();
        let mut kv = KvClient::new(self.channel.clone());
        for key in keys {
            let attached = PutRequest { lease: id, ..put(key, "secret") };
            kv.put(by(&self.root, attached)).await.unwrap();
        }
    }
}

pub(crate) fn role_of(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

pub(crate) fn denied() -> (tonic::Code, String) {
    (tonic::Code::PermissionDenied, "etcdserver: permission denied".into())
}
