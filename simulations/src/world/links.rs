//! Adds links between simulated hosts.

use std::{collections::BTreeMap, net::SocketAddr};

use postroad_cluster::{
    command::{Action, LinkSpec, Outcome},
    id::LinkId,
    limits::SPREAD_DEFAULT,
};

use super::{World, name};

impl World {
    /// Adds a link from the `from` hosts, each listening on its own address, to a port on the host `to`.
    ///
    /// # Errors
    /// Fails if the cluster rejects the link.
    pub async fn link(
        &self,
        text: &str,
        from: &[usize],
        listen: u16,
        to: usize,
        target: u16,
    ) -> Result<LinkId, String> {
        let id = |index: usize| self.hosts[index].id.ok_or("the node has not joined");
        let mut consumers = BTreeMap::new();
        for index in from {
            consumers.insert(id(*index)?, SocketAddr::new(self.hosts[*index].host.ip(), listen).to_string());
        }
        let target_address = SocketAddr::new(self.hosts[to].host.ip(), target).to_string();
        let link = LinkSpec { consumers, target: id(to)?, target_address, spread: SPREAD_DEFAULT };
        match self.propose(Action::LinkAdd { name: name(text), link }).await {
            Ok(Outcome::LinkAdded { link, .. }) => Ok(link),
            Ok(other) => Err(format!("adding the link returned {other:?}")),
            Err(refusal) => Err(refusal.to_string()),
        }
    }
}
