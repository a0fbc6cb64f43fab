//! The identity in a node's certificate: its ID, cluster, roles and validity period.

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
    /// The node's roles. `control` is included only if the node's own issuing key signed the certificate. The authority
    /// binds that key to one node, so no control node can impersonate another.
    pub roles: BTreeSet<Role>,
    /// The public key in the node's certificate.
    pub public: PublicKey,
    /// The serial number of the node's certificate.
    pub serial: Serial,
    /// The key that issued its certificate.
    pub issuer: PublicKey,
    /// The earliest expiry time in the chain, in whole seconds.
    pub expires: WallTime,
    /// The latest start time in the chain, in whole seconds.
    pub starts: WallTime,
}

impl PeerIdentity {
    /// Checks that the node has the role.
    ///
    /// # Errors
    /// Returns [`TrustError::RoleMissing`] if the node does not have the role.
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

/// Returns the `roles` that `issuer` may give to `node`. A control node can give the `control` role only to itself.
#[must_use]
pub fn certifiable_roles(roles: &BTreeSet<Role>, node: NodeId, issuer: NodeId) -> BTreeSet<Role> {
    roles.iter().copied().filter(|role| *role != Role::Control || node == issuer).collect()
}

/// Parses a chain, leaf first, *without verifying it*. Use this only for display, for messages and for a node's own
/// certificate. `starts` and `expires` cover only the leaf and the issuer.
///
/// # Errors
/// Returns [`TrustError::ChainLength`], or a parse error if a certificate does not have the form that Postroad issues.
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
    fn reads_identity_without_verifying_the_chain() {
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

    // A compromised control node can certify itself and ordinary nodes, but not other control nodes.
    #[test]
    fn control_role_requires_the_nodes_own_issuing_key() {
        let world = World::new(1);
        let roles =
            |node| world.anchors().verify_chain(&refs(&world.forge_control(node)), WALL).unwrap().into_inner().roles;
        assert_eq!(roles(1), BTreeSet::from([Role::Control, Role::Node]));
        assert_eq!(roles(2), BTreeSet::from([Role::Node]));
    }

    #[test]
    fn rejects_incomplete_chain() {
        let world = World::new(1);
        let chain = world.issue(7, &[Role::Node]);
        assert_eq!(read_identity(&[]).unwrap_err().code().as_str(), "CERTIFICATE_CHAIN_LENGTH");
        assert_eq!(read_identity(&[&chain[0]]).unwrap_err().code().as_str(), "CERTIFICATE_MALFORMED");
        assert_eq!(read_identity(&[&chain[1], &chain[0]]).unwrap_err().code().as_str(), "CERTIFICATE_ISSUER_FLAG");
    }
}
