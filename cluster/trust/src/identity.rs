//! A node's identity by its certificate: its number, its cluster, its roles, and for how long.

use std::collections::BTreeSet;

use postroad_cluster::id::{Name, NodeId, Role};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::{
    PublicKey, Serial, TrustError,
    certificate::read::{self, IssuerCertificate, Leaf},
    error::ChainPosition,
};

/// A node as its certificate describes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerIdentity {
    /// The cluster it belongs to.
    pub cluster: Name,
    pub node: NodeId,
    /// Its roles. `control` is among them only if the node's own issuing key certified it: the authority certifies that
    /// key for one node, so that no control node can pose as another.
    pub roles: BTreeSet<Role>,
    /// The key that its certificate is about.
    pub public: PublicKey,
    /// The serial of its certificate.
    pub serial: Serial,
    /// The key that issued its certificate.
    pub issuer: PublicKey,
    /// When the first certificate of the chain expires, in whole seconds.
    pub expires: WallTime,
    /// When the last certificate of the chain becomes valid, in whole seconds.
    pub starts: WallTime,
}

impl PeerIdentity {
    /// Checks that the node has the role.
    ///
    /// # Errors
    /// [`TrustError::RoleMissing`].
    pub fn require(&self, role: Role) -> Result<(), TrustError> {
        if self.roles.contains(&role) {
            return Ok(());
        }
        Err(TrustError::RoleMissing { node: self.node, needed: role, found: self.roles.clone() })
    }

    pub(crate) fn assemble(leaf: &Leaf, issuer: &IssuerCertificate) -> Self {
        Self {
            cluster: leaf.cluster.clone(),
            node: leaf.node,
            roles: certifiable_roles(&leaf.roles, leaf.node, issuer.node),
            public: leaf.public,
            serial: leaf.serial,
            issuer: issuer.public,
            expires: leaf.validity.expires.min(issuer.validity.expires),
            starts: leaf.validity.starts.max(issuer.validity.starts),
        }
    }
}

/// The roles of `node` that a certificate by the issuing key of `issuer` can give: a control node certifies its own role.
#[must_use]
pub fn certifiable_roles(roles: &BTreeSet<Role>, node: NodeId, issuer: NodeId) -> BTreeSet<Role> {
    roles.iter().copied().filter(|role| *role != Role::Control || node == issuer).collect()
}

/// Reads a chain, leaf first, *without checking anything it claims*: for display, for messages, and for a node's own
/// certificate. `starts` and `expires` regard leaf and issuer only.
///
/// # Errors
/// [`TrustError::ChainLength`] and the errors of a certificate that does not have our form.
pub fn read_identity(chain: &[&[u8]]) -> Result<PeerIdentity, TrustError> {
    read::check_bounds(chain)?;
    let leaf = read::leaf(chain[0])?;
    let Some(issuer) = chain.get(1) else {
        return Err(TrustError::CertificateMalformed {
            position: ChainPosition::Issuer,
            reason: "it is not in the chain",
        });
    };
    Ok(PeerIdentity::assemble(&leaf, &read::issuer(issuer)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{WALL, World, refs};

    #[test]
    fn a_chain_is_read_without_trust() {
        let world = World::new(1);
        let chain = world.issue(7, &[Role::Node, Role::Relay]);
        let identity = read_identity(&refs(&chain)).unwrap();
        assert_eq!(identity.node, NodeId(7));
        assert_eq!(identity.roles, BTreeSet::from([Role::Relay, Role::Node]));
        assert_eq!(identity.issuer, world.issuer.public());
        assert_eq!(identity.require(Role::Relay), Ok(()));
        assert_eq!(identity.require(Role::Control).unwrap_err().code().as_str(), "ROLE_MISSING");
        let text = serde_json::to_string(&identity).unwrap();
        assert_eq!(serde_json::from_str::<PeerIdentity>(&text).unwrap(), identity);
    }

    // A stolen control node can certify nodes, and itself, but no other control node.
    #[test]
    fn only_its_own_issuing_key_makes_a_control_node() {
        let world = World::new(1);
        let roles =
            |node| world.anchors().verify_chain(&refs(&world.forge_control(node)), WALL).unwrap().into_inner().roles;
        assert_eq!(roles(1), BTreeSet::from([Role::Control, Role::Node]));
        assert_eq!(roles(2), BTreeSet::from([Role::Node]));
    }

    #[test]
    fn an_incomplete_chain_is_refused() {
        let world = World::new(1);
        let chain = world.issue(7, &[Role::Node]);
        assert_eq!(read_identity(&[]).unwrap_err().code().as_str(), "CERTIFICATE_CHAIN_LENGTH");
        assert_eq!(read_identity(&[&chain[0]]).unwrap_err().code().as_str(), "CERTIFICATE_MALFORMED");
        assert_eq!(read_identity(&[&chain[1], &chain[0]]).unwrap_err().code().as_str(), "CERTIFICATE_ISSUER_FLAG");
    }
}
