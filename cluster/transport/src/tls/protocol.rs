//! The protocols of connections, and which roles may use them at either end.

use std::fmt;

use postroad_cluster::id::Role;
use postroad_core::level::Level;
use postroad_trust::{PeerIdentity, TrustError};

/// The protocol of a connection, as negotiated through TLS ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// From any node with a certificate to a control node: reports, snapshots, Raft.
    Control,
    /// From a node to a relay: a session.
    Relay,
    /// From a node to a node: a circuit.
    Flow,
    /// From a joining host, which has a token but no certificate, to a control node.
    Join,
    /// From a node that cannot reach a control node to a relay, which may know one. A restored control node also uses
    /// it.
    Directory,
}

impl Protocol {
    /// Every protocol, in order.
    pub const ALL: [Self; 5] = [Self::Control, Self::Relay, Self::Flow, Self::Join, Self::Directory];

    /// The ALPN name at format level 1.
    #[must_use]
    pub const fn alpn(self) -> &'static [u8] {
        self.as_str().as_bytes()
    }

    /// The protocol's name as a string.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "postroad-control/1",
            Self::Relay => "postroad-relay/1",
            Self::Flow => "postroad-flow/1",
            Self::Join => "postroad-join/1",
            Self::Directory => "postroad-directory/1",
        }
    }

    /// Returns the ALPN names for all format levels up to `reads`, highest first. The server picks the first name that
    /// both ends support, and an older server ignores names that it does not know.
    pub(crate) fn alpns(self, reads: Level) -> impl Iterator<Item = Vec<u8>> {
        reads.and_below().map(move |level| format!("{}{level}", self.stem()).into_bytes())
    }

    /// Parses an ALPN name into a protocol and a format level.
    #[must_use]
    pub fn from_alpn(alpn: &[u8]) -> Option<(Self, Level)> {
        let alpn = std::str::from_utf8(alpn).ok()?;
        let named = |protocol: Self| Some((protocol, Level(alpn.strip_prefix(protocol.stem())?.parse().ok()?)));
        Self::ALL.into_iter().find_map(named)
    }

    fn stem(self) -> &'static str {
        self.as_str().trim_end_matches('1')
    }

    /// Checks that `peer` may be the server for this protocol.
    ///
    /// # Errors
    /// Returns [`TrustError::RoleMissing`] if the peer does not have a role that may serve the protocol.
    pub fn check_server(self, peer: &PeerIdentity) -> Result<(), TrustError> {
        match self {
            Self::Control | Self::Join => peer.require(Role::Control),
            Self::Relay | Self::Directory => peer.require(Role::Relay),
            Self::Flow => require_node(peer),
        }
    }

    /// Checks that `peer` may be the client for this protocol. The join protocol requires no role, because joining
    /// hosts have no certificate.
    ///
    /// # Errors
    /// Returns [`TrustError::RoleMissing`] if the peer does not have a role that may use the protocol.
    pub fn check_client(self, peer: &PeerIdentity) -> Result<(), TrustError> {
        match self {
            Self::Control | Self::Join => Ok(()),
            Self::Relay | Self::Flow | Self::Directory => require_node(peer),
        }
    }
}

/// Checks that `peer` is a node. Relays and control nodes count as nodes, but operators do not.
fn require_node(peer: &PeerIdentity) -> Result<(), TrustError> {
    if peer.roles.contains(&Role::Relay) || peer.roles.contains(&Role::Control) {
        return Ok(());
    }
    peer.require(Role::Node)
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::NodeId;
    use postroad_core::time::WallTime;
    use postroad_trust::{PublicKey, SigningKey};

    use super::*;

    fn peer(role: Role) -> PeerIdentity {
        let public: PublicKey = SigningKey::from_seed([1; 32]).public();
        PeerIdentity {
            cluster: "prod".parse().unwrap(),
            node: NodeId(1),
            roles: [role].into(),
            public,
            serial: "40".repeat(16).parse().unwrap(),
            issuer: public,
            expires: WallTime(2),
            starts: WallTime(1),
        }
    }

    #[test]
    fn alpn_names_round_trip() {
        for protocol in Protocol::ALL {
            assert_eq!(Protocol::from_alpn(protocol.alpn()), Some((protocol, Level::FIRST)));
            let offered: Vec<_> = protocol.alpns(Level(2)).map(|alpn| Protocol::from_alpn(&alpn)).collect();
            assert_eq!(offered, [Some((protocol, Level(2))), Some((protocol, Level(1)))]);
        }
        assert_eq!(Protocol::from_alpn(b"h3"), None);
    }

    // A relay cannot impersonate a control node, and an operator is not a node.
    #[test]
    fn each_protocol_accepts_only_its_allowed_roles() {
        use Protocol::{Control, Directory, Flow, Join, Relay};
        let table = [
            (Role::Control, [Control, Flow, Join].as_slice(), [Control, Relay, Flow, Directory].as_slice()),
            (Role::Relay, &[Relay, Flow, Directory], &[Control, Relay, Flow, Directory]),
            (Role::Node, &[Flow], &[Control, Relay, Flow, Directory]),
            (Role::Operator, &[], &[Control]),
        ];
        for (role, server, client) in table {
            for protocol in Protocol::ALL {
                assert_eq!(protocol.check_server(&peer(role)).is_ok(), server.contains(&protocol), "{role} {protocol}");
                if protocol != Join {
                    assert_eq!(
                        protocol.check_client(&peer(role)).is_ok(),
                        client.contains(&protocol),
                        "{role} {protocol}"
                    );
                }
            }
        }
    }
}
