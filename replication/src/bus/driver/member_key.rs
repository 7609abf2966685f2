//! Creates, fetches and stores the member key of a cluster without `cluster-secret`. The rules are in
//! [`holdfast_net::wire::secrets`].

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use holdfast_cluster::registry::change::NodeRecord;
use holdfast_ids::ClusterId;
use holdfast_net::links::SharedIdentity;
use holdfast_net::links::connect::connect;
use holdfast_net::platform;
use holdfast_net::wire::frame::FrameKind;
use holdfast_net::wire::member_key::MemberKey;
use holdfast_net::wire::secrets::Membership;
use holdfast_storage::store::Store;

use super::Driver;
use crate::bus::config::StartError;

/// The member key stored in this node's directory, if the node uses a member key.
pub(super) fn kept_key(me: &SharedIdentity, store: &Store) -> Result<Option<MemberKey>, StartError> {
    if !me.identity().secrets.uses_member_key() {
        return Ok(None);
    }
    let path = store.directory().metadata();
    MemberKey::read(&path).map_err(|source| StartError::MemberKey { path, source })
}

/// Creates the key of a cluster that this node has founded, replacing the key of its former cluster.
pub(super) async fn make_key(
    me: &SharedIdentity,
    store: &Store,
    cluster: ClusterId,
) -> Result<(), StartError> {
    let key = me.identity().secrets.uses_member_key().then(MemberKey::random).transpose()?;
    keep(me, store, Membership { cluster, key }).await
}

async fn keep(me: &SharedIdentity, store: &Store, membership: Membership) -> Result<(), StartError> {
    let path = store.directory().metadata();
    let key = membership.key;
    let folder = path.clone();
    let written = platform::spawn_blocking(move || MemberKey::write(key, &folder)).await;
    written
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|source| StartError::MemberKey { path, source })?;
    me.identity().secrets.set_membership(membership);
    Ok(())
}

impl Driver {
    /// Fetches the key from a member of the cluster that has admitted this node, and stores it.
    pub(super) async fn fetch_key(
        &mut self,
        cluster: ClusterId,
        seeds: &[NodeRecord],
    ) -> Result<(), StartError> {
        let identity = self.me.identity();
        if !identity.secrets.uses_member_key() {
            return keep(&self.me, &self.store, Membership { cluster, key: None }).await;
        }
        let mut why = "no other member is known to this node".to_owned();
        for seed in seeds.iter().filter(|seed| seed.id != identity.node) {
            // Without cluster-secret all members are on this machine, whatever name they announce.
            let ip: IpAddr = seed.address.ip.parse().unwrap_or(Ipv4Addr::LOCALHOST.into());
            let address = SocketAddr::new(ip, seed.address.bus_port);
            match connect(&identity, address, FrameKind::Metadata, Some(seed.id)).await {
                // The seed may itself still be joining this cluster.
                Ok((connection, _)) => match connection.membership.filter(|its| its.cluster == cluster) {
                    Some(membership) => return keep(&self.me, &self.store, membership).await,
                    None => why = format!("{address} is in another cluster"),
                },
                Err(error) => why = error.to_string(),
            }
        }
        Err(StartError::NoMemberKey(why))
    }
}
