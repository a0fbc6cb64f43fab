//! The IDs and names that are sent between nodes or stored in the log.

use core::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// Hides a secret in `Debug`, in recordings, and in the JSON that shows journals and states. The bytes that are stored
/// or sent keep the value.
macro_rules! hidden {
    ($name:ident as $inner:ty) => {
        impl core::fmt::Debug for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str(concat!(stringify!($name), "(hidden)"))
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    serializer.serialize_str("hidden")
                } else {
                    postroad_core::recording::Secret::written(self.0).serialize(serializer)
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$inner as serde::Deserialize>::deserialize(deserializer).map(Self)
            }
        }
    };
}

pub(crate) use hidden;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

number_id!(
    /// A node's ID, which is also its Raft ID. The log assigns it and never reuses it.
    NodeId,
    "n"
);
number_id!(
    /// A link.
    LinkId,
    "link-"
);
number_id!(
    /// A circuit between two nodes. The dialing node chooses the ID.
    CircuitId,
    "circuit-"
);
number_id!(
    /// A tunnel, chosen by the consumer node; unique within its pair of nodes.
    TunnelId,
    "tunnel-"
);
number_id!(
    /// A one-time join token, by the first bytes of its secret's hash.
    TokenId,
    "token-"
);
number_id!(
    /// The version counter of a session, an endpoint or a path. A higher value supersedes a lower one.
    Generation,
    "g"
);
number_id!(
    /// A version of a snapshot: the index of the committed entry that made it.
    Version,
    "v"
);
number_id!(
    /// The key of one version of a secret. The number is random, so it says nothing about key or value.
    SecretKeyId,
    "key-"
);
number_id!(
    /// A service and port that one of a workload's addresses refers to.
    #[doc(hidden)]
    BackendId,
    "backend-"
);

impl BackendId {
    /// The workload's own service and port.
    pub const MAIN: Self = Self(0);
}

/// A channel's token, which authorizes the relay to forward packets from the session's address. It is sent as a number,
/// but `Debug` and all other human-readable output hide it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelToken(pub u64);

hidden!(ChannelToken as u64);

/// The one-time token that an end of a lane presents to its relay.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LaneToken(pub u64);

hidden!(LaneToken as u64);

/// The value that a relay sends to a node's new address. By echoing it, the node proves that it receives packets there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Challenge(pub u64);

hidden!(Challenge as u64);

/// The key for one version of a secret, in transit between two nodes. It never enters the log or a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SecretKeyBytes(pub [u8; 32]);

hidden!(SecretKeyBytes as [u8; 32]);

impl LinkId {
    /// The link from a workload's consumers to a node that may run its replica. `added` is the entry that added the
    /// workload. User-defined links are numbered from 1 and never come near these IDs.
    #[must_use]
    pub const fn to_replica(added: Version, node: NodeId) -> Self {
        Self(1 << 63 | (added.0 & 0xffff_ffff) << 31 | node.0 & 0x7fff_ffff)
    }

    /// The link from a workload's hosts to a node that may supply its images. It uses the highest bit of the node ID
    /// field, which real node IDs never reach.
    #[must_use]
    pub const fn to_images(added: Version, node: NodeId) -> Self {
        Self(Self::to_replica(added, node).0 | 1 << 30)
    }

    /// The link from the owner of a workload's data to a node that receives copies. It is the image link's ID with one
    /// more bit set.
    #[doc(hidden)]
    #[must_use]
    pub const fn to_data(added: Version, node: NodeId) -> Self {
        Self(Self::to_images(added, node).0 | 1 << 29)
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn carries_data(self) -> bool {
        self.carries_images() && self.0 & 1 << 29 != 0
    }

    /// Whether it is a link for images or for data, whose ends are the nodes themselves.
    #[must_use]
    pub const fn carries_images(self) -> bool {
        self.leads_to_replica() && self.0 & 1 << 30 != 0
    }

    /// Whether the link belongs to a workload. Its target is then a replica, or the workload's images.
    #[must_use]
    pub const fn leads_to_replica(self) -> bool {
        self.0 >> 63 == 1
    }
}

impl Generation {
    /// The generation after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// An Ed25519 public key.
pub type PublicKeyBytes = [u8; 32];

/// A user-chosen name: 1 to 63 characters from `a-z`, `0-9` and `-`, starting and ending with a letter or digit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(String);

/// Why a text is not a valid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid name: use 1 to 63 characters from a-z, 0-9 and -, not starting or ending with -")]
pub struct NameError(String);

impl Name {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let valid = (1..=63).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
            && !text.starts_with('-')
            && !text.ends_with('-');
        if valid { Ok(Self(text.to_owned())) } else { Err(NameError(text.chars().take(80).collect())) }
    }
}

impl TryFrom<String> for Name {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A node's role. Its certificate lists its roles, and every protocol checks them on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// A member of the Raft group; issues certificates and signs snapshots.
    Control,
    /// Admits sessions and forwards packets.
    Relay,
    /// Consumes and serves links.
    Node,
    /// A person's certificate: acts through the API.
    Operator,
}

impl Role {
    /// Every role, in order.
    pub const ALL: [Self; 4] = [Self::Control, Self::Relay, Self::Node, Self::Operator];

    /// The role's name in certificates, flags and output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Relay => "relay",
            Self::Node => "node",
            Self::Operator => "operator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| format!("{text:?} is not a role: use control, relay, node or operator"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_name_length_and_characters() {
        for good in ["a", "web-1", "0", &"x".repeat(63)] {
            assert_eq!(good.parse::<Name>().unwrap().as_str(), good);
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a b", "ä", &"x".repeat(64)] {
            assert!(bad.parse::<Name>().is_err(), "{bad:?}");
        }
    }
}
