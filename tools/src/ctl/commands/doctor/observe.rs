//! What only a client can see: whether the advertised client URLs work, and whether the members' data is equal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use features::diagnosis::{ClientUrlCheck, DataReading};
use futures_util::future::join_all;
use server_base::admin_api::gravenpb::MemberReport;

use super::super::super::client::Client;
use super::compare::{MemberConnection, read_data};
use super::probe::is_about_permission;

/// Connections to the members that have reported facts.
pub(super) struct ClientPorts<'a> {
    members: Vec<&'a MemberReport>,
    by_address: BTreeMap<&'a str, Result<MemberConnection, String>>,
}

impl<'a> ClientPorts<'a> {
    /// Connects to `endpoints` and to the advertised URLs. A Unix socket works only on its member's machine.
    pub(super) async fn open(
        client: &Client,
        endpoints: Vec<&'a str>,
        members: &'a [MemberReport],
        timeout: Duration,
    ) -> ClientPorts<'a> {
        let members: Vec<_> = members.iter().filter(|member| member.facts.is_some()).collect();
        let urls =
            members.iter().flat_map(|member| &member.client_urls).filter(|url| url.starts_with("http"));
        let addresses: BTreeSet<&str> = urls.map(String::as_str).chain(endpoints).collect();
        let open = addresses.iter().map(|address| async move {
            let client = client.to_endpoint(address).map_err(|_| "it is not a valid endpoint")?;
            MemberConnection::open(client, timeout).await
        });
        let connections = join_all(open).await;
        ClientPorts { members, by_address: addresses.into_iter().zip(connections).collect() }
    }

    pub(super) fn url_checks(&self) -> Vec<ClientUrlCheck> {
        // A member that has started without a leader serves no clients yet.
        let serving = self.members.iter().filter(|member| {
            member.facts.as_ref().is_some_and(|facts| facts.leader != 0 && !facts.is_lagging)
        });
        let urls = serving.flat_map(|member| member.client_urls.iter().map(|url| (member.id, url)));
        let checks = urls.filter_map(|(member_id, url)| {
            let responder = match self.by_address.get(url.as_str())? {
                Ok(connection) => Ok(connection.header.member_id),
                Err(error) if is_about_permission(error) => return None,
                Err(error) => Err(error.clone()),
            };
            Some(ClientUrlCheck { member_id, url: url.clone(), responder })
        });
        checks.collect()
    }

    fn connection_to(&self, member: &MemberReport) -> Option<&MemberConnection> {
        let ids = (member.facts.as_ref()?.cluster_id, member.id);
        self.by_address.values().flatten().find(|one| (one.header.cluster_id, one.header.member_id) == ids)
    }

    pub(super) async fn read_data(&self) -> BTreeMap<u64, Result<DataReading, String>> {
        if self.members.len() < 2 {
            return BTreeMap::new();
        }
        let connections = self.members.iter().filter_map(|member| self.connection_to(member));
        let mut data = read_data(&connections.collect::<Vec<_>>()).await;
        for member in &self.members {
            let error =
                member.client_urls.iter().find_map(|url| self.by_address.get(url.as_str())?.as_ref().err());
            data.entry(member.id)
                .or_insert_with(|| Err(error.map_or("no endpoint serves it", String::as_str).to_owned()));
        }
        data
    }
}
