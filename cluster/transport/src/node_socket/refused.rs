//! Detects a dead relay process from ICMP port unreachable errors, which arrive long before a timeout would.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
};

use postroad_cluster::{
    id::{ChannelToken, NodeId},
    relays::circuit::Event,
};
use tokio::sync::mpsc;

use super::{NodeSocket, Table, status::CircuitEvent};
use crate::{network::UdpSocket, packet::Header, tcp_fallback::PathChange};

/// Moves circuits away from a relay when an ICMP error reports that its port is closed.
pub(super) async fn watch(udp: Arc<dyn UdpSocket>, socket: Weak<NodeSocket>) {
    let refused = move |quoted: &[u8]| {
        let Some((socket, header)) = socket.upgrade().zip(Header::parse(quoted)) else { return };
        let Some(relay) = socket.write().redeem_icmp_token(ChannelToken(header.token)) else { return };
        // Hosts rate-limit these errors, so apply one error to all circuits.
        socket.notify_circuits(&Event::RelayDown { relay });
    };
    let Err(error) = udp.watch_refused(Box::new(refused)).await;
    tracing::warn!(%error, "cannot read ICMP errors, so a dead relay is only detected by timeout");
}

/// The TCP fallback's equivalent of `watch`, which reacts to closed connections. It also reports returns to UDP.
pub(super) async fn watch_tcp(mut changes: mpsc::Receiver<(SocketAddr, PathChange)>, socket: Weak<NodeSocket>) {
    while let Some(((address, change), socket)) = changes.recv().await.zip(socket.upgrade()) {
        match change {
            PathChange::Disconnected => {
                let relay = socket
                    .read()
                    .by_token
                    .values()
                    .find(|incoming| incoming.source == address)
                    .map(|incoming| incoming.relay);
                if let Some(relay) = relay {
                    socket.notify_circuits(&Event::RelayDown { relay });
                }
            }
            PathChange::ReturnedToUdp => socket.common.emit(CircuitEvent::ReturnedToUdp { address }),
        }
    }
}

impl Table {
    /// Returns the relay that packets with this token are sent to.
    ///
    /// Anyone can send ICMP errors, but only someone who has seen a packet knows its token. One use invalidates all
    /// tokens of that relay, because a relay that really died comes back with new tokens.
    fn redeem_icmp_token(&mut self, token: ChannelToken) -> Option<NodeId> {
        let &(_, relay) = self.icmp_tokens.range((token, NodeId(0))..=(token, NodeId(u64::MAX))).next()?;
        self.icmp_tokens.retain(|(_, other)| *other != relay);
        Some(relay)
    }
}
