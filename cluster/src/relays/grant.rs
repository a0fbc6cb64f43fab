//! Defines and checks grants, which are signed, time-limited permissions to register an endpoint or open tunnels.

use core::{fmt, time::Duration};

use postroad_core::{
    codec::{Message, Since},
    time::WallTime,
};
use serde::{Deserialize, Serialize};

use crate::{
    id::{Generation, LinkId, Name, NodeId, PublicKeyBytes},
    limits::CERTIFICATE_EARLY,
    refusal::{Code, Refusal, code},
};

/// What a grant allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Right {
    /// Register the endpoint of a link.
    Register,
    /// Open tunnels on a link.
    Open,
}

/// The signed content of a grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub cluster: Name,
    pub link: LinkId,
    /// The generation of the link's route.
    pub generation: Generation,
    /// The node that may use the grant.
    pub holder: NodeId,
    /// The node at the other end: the target for [`Right::Open`], the holder itself for [`Right::Register`].
    pub target: NodeId,
    /// What it allows.
    pub right: Right,
    /// When it becomes valid.
    pub issued: WallTime,
    pub expires: WallTime,
}

impl Message for Grant {
    const NAME: &'static str = "grant";
}

/// A grant with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedGrant {
    /// The encoded [`Grant`]. Every connection carries it, so it is serialized in bulk rather than byte by byte.
    #[serde(with = "serde_bytes")]
    pub grant: Vec<u8>,
    /// The control node that signed the grant.
    pub signer: NodeId,
    /// The signer's snapshot key.
    pub key: PublicKeyBytes,
    /// The Ed25519 signature over the grant.
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
    /// The authority's signature over the key, for a verifier whose snapshot predates the signer (RP-26). Snapshots
    /// store the signature only once and leave this field empty. The holder fills it in when it presents the grant.
    #[serde(default, with = "Since::<2>")]
    pub key_signature: Vec<u8>,
}

impl Message for SignedGrant {
    const NAME: &'static str = "signed grant";
}

/// Returns the lifetime of a pool member's grant: the configured lifetime or 4/3 of the policy lease, whichever is
/// longer (RP-24, RP-26).
#[must_use]
pub fn lifetime(configured: Duration, policy_lease: Duration) -> Duration {
    configured.max(policy_lease + policy_lease / 3)
}

/// Returns the age at which grants are reissued, chosen so that at least 5/4 of the policy lease always remains.
#[must_use]
pub fn renewal_age(configured: Duration, policy_lease: Duration) -> Duration {
    lifetime(configured, policy_lease).saturating_sub(policy_lease + policy_lease / 4)
}

/// The use that a grant is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantCheck<'a> {
    /// The verifier's cluster.
    pub cluster: &'a Name,
    pub link: LinkId,
    /// The generation of the link's route.
    pub generation: Generation,
    /// The node that presents the grant, as identified by its certificate.
    pub holder: NodeId,
    /// The link's target node, according to the verifier.
    pub target: NodeId,
    /// The requested right.
    pub right: Right,
    pub now: WallTime,
}

/// Why a grant does not allow the requested use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantRefusal {
    /// It belongs to another cluster.
    Cluster,
    /// It is for another link.
    Link {
        granted: LinkId,
    },
    /// It is for another generation of the route.
    Generation {
        granted: Generation,
    },
    /// It was issued to another node.
    Holder {
        granted: NodeId,
    },
    /// It is for another target node.
    Target {
        /// The target of the grant.
        granted: NodeId,
    },
    /// It grants a different right.
    Right {
        /// What the grant allows.
        granted: Right,
    },
    /// It is not valid yet, even allowing for clock skew.
    Early,
    Expired,
}

impl GrantRefusal {
    /// The stable code.
    #[must_use]
    pub const fn code(self) -> Code {
        match self {
            Self::Early => code::GRANT_EARLY,
            Self::Expired => code::GRANT_EXPIRED,
            _ => code::POLICY_MISMATCH,
        }
    }
}

// RP-62: the words "does not match policy" are stable.
impl fmt::Display for GrantRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the grant does not match policy: it belongs to another cluster"),
            Self::Link { granted } => write!(f, "the grant does not match policy: it is for {granted}"),
            Self::Generation { granted } => {
                write!(f, "the grant does not match policy: it is for generation {granted} of the route")
            }
            Self::Holder { granted } => write!(f, "the grant does not match policy: it was issued to {granted}"),
            Self::Target { granted } => write!(f, "the grant does not match policy: its target is {granted}"),
            Self::Right { granted: Right::Open } => {
                f.write_str("the grant does not match policy: it allows opening tunnels, not registering")
            }
            Self::Right { granted: Right::Register } => {
                f.write_str("the grant does not match policy: it allows registering, not opening tunnels")
            }
            Self::Early => f.write_str("the grant is not valid yet"),
            Self::Expired => f.write_str("the grant has expired"),
        }
    }
}

impl std::error::Error for GrantRefusal {}

impl From<GrantRefusal> for Refusal {
    fn from(refusal: GrantRefusal) -> Self {
        let hint = match refusal {
            GrantRefusal::Early | GrantRefusal::Expired => {
                "Check the clocks, and that the node can reach a control node: postroad status"
            }
            _ => {
                "The link was changed or deleted, or the node's snapshot is outdated. For details: postroad explain \
                 NAME"
            }
        };
        Self::new(refusal.code(), refusal.to_string(), hint)
    }
}

/// Checks that a grant allows the requested use now. The caller must verify the signature. Relays and target nodes
/// apply the same rule.
///
/// # Errors
///
/// Returns the first mismatch.
pub fn check(grant: &Grant, wanted: &GrantCheck<'_>) -> Result<(), GrantRefusal> {
    let require = |fits: bool, refusal: GrantRefusal| if fits { Ok(()) } else { Err(refusal) };
    require(grant.cluster == *wanted.cluster, GrantRefusal::Cluster)?;
    require(grant.link == wanted.link, GrantRefusal::Link { granted: grant.link })?;
    require(grant.right == wanted.right, GrantRefusal::Right { granted: grant.right })?;
    require(grant.holder == wanted.holder, GrantRefusal::Holder { granted: grant.holder })?;
    require(grant.generation == wanted.generation, GrantRefusal::Generation { granted: grant.generation })?;
    require(grant.target == wanted.target, GrantRefusal::Target { granted: grant.target })?;
    require(grant.issued <= wanted.now.after(CERTIFICATE_EARLY), GrantRefusal::Early)?;
    require(wanted.now < grant.expires, GrantRefusal::Expired)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_is_valid_only_for_its_exact_scope_and_lifetime() {
        let name = |text: &str| text.parse::<Name>().unwrap();
        let harbour = name("harbour");
        let other = name("other");
        let hour = WallTime(3_600_000);
        let grant = Grant {
            cluster: harbour.clone(),
            link: LinkId(1),
            generation: Generation(2),
            holder: NodeId(3),
            target: NodeId(4),
            right: Right::Open,
            issued: hour,
            expires: WallTime(2 * hour.0),
        };
        let fit = GrantCheck {
            cluster: &harbour,
            link: LinkId(1),
            generation: Generation(2),
            holder: NodeId(3),
            target: NodeId(4),
            right: Right::Open,
            now: hour,
        };
        assert_eq!(check(&grant, &fit), Ok(()));
        let code = |wanted: GrantCheck<'_>| check(&grant, &wanted).unwrap_err().code();
        assert_eq!(code(GrantCheck { cluster: &other, ..fit }), code::POLICY_MISMATCH);
        assert_eq!(code(GrantCheck { link: LinkId(2), ..fit }), code::POLICY_MISMATCH);
        assert_eq!(code(GrantCheck { generation: Generation(3), ..fit }), code::POLICY_MISMATCH);
        assert_eq!(code(GrantCheck { holder: NodeId(4), ..fit }), code::POLICY_MISMATCH);
        assert_eq!(code(GrantCheck { target: NodeId(3), ..fit }), code::POLICY_MISMATCH);
        assert_eq!(code(GrantCheck { right: Right::Register, ..fit }), code::POLICY_MISMATCH);
        // This text is stable.
        assert!(GrantRefusal::Cluster.to_string().contains("does not match policy"));
        // The bounds are exact to the millisecond, with an hour of allowed clock skew.
        assert_eq!(check(&grant, &GrantCheck { now: WallTime(2 * hour.0 - 1), ..fit }), Ok(()));
        assert_eq!(code(GrantCheck { now: WallTime(2 * hour.0), ..fit }), code::GRANT_EXPIRED);
        assert_eq!(check(&grant, &GrantCheck { now: WallTime(0), ..fit }), Ok(()));
        let early = Grant { issued: WallTime(hour.0 + 1), ..grant.clone() };
        assert_eq!(check(&early, &GrantCheck { now: WallTime(0), ..fit }), Err(GrantRefusal::Early));
    }

    // 96 h for the defaults, 224 h at the ceiling.
    // RP-24, RP-26, with `settings_are_range_checked_and_defaults_are_not_stored` and
    // `partitioned_relay_and_target_accept_grants_from_new_control_node`.
    #[test]
    fn grants_outlive_the_policy_lease_by_a_third() {
        let hours = |hours: u64| Duration::from_secs(hours * 3_600);
        assert_eq!(lifetime(hours(4), hours(72)), hours(96));
        assert_eq!(lifetime(hours(4), hours(168)), hours(224));
        assert_eq!(lifetime(hours(4), hours(1)), hours(4));
        assert_eq!(renewal_age(hours(4), hours(72)), hours(6));
    }
}
