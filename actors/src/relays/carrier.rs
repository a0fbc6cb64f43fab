//! Implements `LinkCarrier`, the interface through which workload routing uses the relays.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use postroad_cluster::{
    id::{LinkId, Name, NodeId},
    relays::link::Listener,
};
use postroad_core::collect::Collect;
use postroad_transport::{flow::FlowCounters, network::TcpStream};

use super::{
    RelaysContext,
    flow::{Flows, consumer, images, target},
};
use crate::{
    addresses,
    ports::links::PeerStream,
    routed_link::{BoxFuture, LinkCarrier, LinkRouter, OwnLink, RoutedFlow},
};

impl LinkCarrier for RelaysContext {
    fn set_router(&self, router: Weak<dyn LinkRouter>) {
        assert!(self.flows.router.set(router).is_ok(), "a node has one router");
    }

    fn own_link(&self, own: LinkId) -> Option<OwnLink> {
        Some(OwnLink::from_view(own, self.node.snapshot()?.content.links.get(&own)?))
    }

    fn link_to(&self, name: &Name, target: NodeId) -> Option<LinkId> {
        let accepted = self.node.snapshot()?;
        let links = accepted.content.links.iter();
        let mut routed = links.filter(|(link, _)| link.leads_to_replica() && !link.carries_images());
        routed.find(|(_, view)| view.name == *name && view.target == target).map(|(link, _)| *link)
    }

    fn begin_flow(self: Arc<Self>, own: LinkId, counters: &Arc<FlowCounters>) -> Option<Box<dyn RoutedFlow>> {
        Some(Box::new(Flows::list_own(&self, own, counters)?))
    }

    fn connect_to_target(&self, link: LinkId) -> BoxFuture<'_, Option<TcpStream>> {
        Box::pin(async move { target::connect(self, link, self.link(link)?.generation).await.ok() })
    }

    fn accept(self: Arc<Self>, name: &Name, mut tcp: TcpStream) -> BoxFuture<'static, ()> {
        let plain = self.node.snapshot().and_then(|accepted| {
            let mut added = accepted.content.links.iter().filter(|(link, _)| !link.leads_to_replica());
            added.find(|(_, view)| view.name == *name).map(|(link, _)| *link)
        });
        let link = plain.or_else(|| self.link_to(name, self.node.me));
        Box::pin(async move {
            match link {
                Some(link) => consumer::take(&self, link, tcp, consumer::Origin::Container).await,
                None => tcp.write.reset(),
            }
        })
    }

    fn image_links(&self, name: &Name) -> BTreeMap<NodeId, LinkId> {
        let Some(accepted) = self.node.snapshot() else { return BTreeMap::new() };
        let links = accepted
            .content
            .links
            .iter()
            .filter(|(link, view)| link.carries_images() && !link.carries_data() && view.name == *name);
        links.filter(|(_, view)| view.target != self.node.me).map(|(link, view)| (view.target, *link)).collect_map()
    }

    fn open_images(self: Arc<Self>, link: LinkId) -> BoxFuture<'static, Option<Box<dyn PeerStream>>> {
        Box::pin(images::open(self, link))
    }

    fn end_flows(&self, own: LinkId, meant: &dyn Fn(NodeId) -> bool) {
        // Close only outbound flows. Inbound flows to the local replica use the same link ID.
        self.flows.revoke_where(|flow| flow.link == own && flow.consumer && flow.tunnel.is_some() && meant(flow.peer));
    }

    fn reaches(&self, peer: NodeId) -> bool {
        self.is_carried(peer)
    }

    fn awaits(&self, peer: NodeId) -> bool {
        self.flows.awaits(peer)
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        let paths_changed = self.socket.paths_changed();
        let recheck_requested = self.circuits.recheck_requested();
        Box::pin(async move {
            tokio::select! {
                biased;
                () = paths_changed => {}
                () = recheck_requested => {}
            }
        })
    }

    fn wait_limit(&self) -> Duration {
        self.flow_wait()
    }

    fn listen_failures(&self) -> Vec<(Name, String)> {
        let Some(accepted) = self.node.snapshot() else { return Vec::new() };
        let own = accepted.content.links.iter().filter(|(link, view)| link.leads_to_replica() && view.listen.is_some());
        let failed = own.filter_map(|(link, view)| {
            let (state, _) = addresses::link(&self.node.registry, *link)?.published()?;
            let Listener::Failed { reason } = &state.listener else { return None };
            Some((view.name.clone(), reason.clone()))
        });
        failed.collect()
    }
}
