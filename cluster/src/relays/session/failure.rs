//! Formats and classifies the reasons why a session with a relay failed.
//!
//! Nodes of every release report the reason as a sentence that contains an error code or mentions a wrong key. That
//! wording is therefore part of the wire format. This is the only module that writes the wording about keys, and the
//! only one that parses either kind.

use core::fmt;

use crate::{id::NodeId, refusal::code};

const ANOTHER_KEY: &str = "another key";

/// The text that follows a node's ID when this node rejects its certificate as revoked. That message contains no error
/// code.
#[doc(hidden)]
pub const WAS_REVOKED: &str = " was revoked";

/// How a relay begins the reason for rejecting the second of two machines that run as the same node. The second machine
/// recognizes this text, and stops sending reports.
#[doc(hidden)]
pub const RUNS_ELSEWHERE: &str = "this node is already running on another machine";

/// A peer's key differs from the key that the cluster has on record.
#[derive(Clone, Copy, Debug)]
pub enum WrongKey {
    /// The peer presented the key in a handshake.
    Shown(NodeId),
    /// The peer was re-enrolled while it was connected.
    Reenrolled,
    /// A relay closes a session that its new policy does not allow.
    SessionClosed,
    /// A relay rejects a session that its policy does not allow.
    SessionRefused(NodeId),
}

impl fmt::Display for WrongKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shown(peer) => write!(f, "{peer} shows {ANOTHER_KEY} than the one that it joined with"),
            Self::Reenrolled => write!(f, "the node was re-enrolled with {ANOTHER_KEY}"),
            Self::SessionClosed => write!(f, "the node was removed or has {ANOTHER_KEY} now"),
            Self::SessionRefused(node) => {
                write!(
                    f,
                    "{node} does not match policy: it was removed, has {ANOTHER_KEY}, or is too new for this relay"
                )
            }
        }
    }
}

/// The last error of a session, as a node reports it.
#[derive(Clone, Copy, Debug)]
pub struct SessionFailure<'a>(pub &'a str);

impl SessionFailure<'_> {
    /// Whether one end rejected the other's key or certificate.
    #[must_use]
    pub fn is_of_identity(self) -> bool {
        self.0.contains(ANOTHER_KEY) || self.0.contains("CERTIFICATE_")
    }

    /// Whether the relay rejected this node's certificate as revoked.
    #[doc(hidden)]
    #[must_use]
    pub fn is_refused_as_revoked(self) -> bool {
        self.0.contains(&format!("({})", code::CERTIFICATE_REVOKED.as_str()))
    }

    /// Whether either end rejected the other's certificate as revoked.
    #[doc(hidden)]
    #[must_use]
    pub fn is_about_revocation(self) -> bool {
        self.0.contains(WAS_REVOKED)
    }

    /// Whether the relay rejected this machine because another machine runs as the same node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_refused_as_duplicate(self) -> bool {
        self.0.contains(RUNS_ELSEWHERE)
    }

    /// Whether the relay has no usable policy, or one that does not admit the node.
    #[must_use]
    pub fn is_of_authorization(self) -> bool {
        self.0.contains("POLICY_") || self.0.contains(code::SESSION_NOT_ALLOWED.as_str())
    }

    /// Whether either end rejected the other, which proves that the relay is running.
    #[must_use]
    pub fn is_refusal(self) -> bool {
        self.is_of_identity() || self.is_of_authorization() || self.0.contains("_ALLOWED")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_key_message_is_stable_and_recognised() {
        for (wrong, released) in [
            (WrongKey::Shown(NodeId(2)), "n2 shows another key than the one that it joined with"),
            (WrongKey::Reenrolled, "the node was re-enrolled with another key"),
            (WrongKey::SessionClosed, "the node was removed or has another key now"),
            (
                WrongKey::SessionRefused(NodeId(2)),
                "n2 does not match policy: it was removed, has another key, or is too new for this relay",
            ),
        ] {
            assert_eq!(wrong.to_string(), released);
            assert!(SessionFailure(released).is_of_identity());
        }
    }

    #[test]
    fn revocation_message_is_stable_and_recognised() {
        let by_the_relay = SessionFailure("lost: the node n1 was revoked (CERTIFICATE_REVOKED)");
        assert!(by_the_relay.is_about_revocation() && by_the_relay.is_refused_as_revoked());
        let by_this_node = SessionFailure("the node n2 was revoked; if that was a mistake, join the node again");
        assert!(by_this_node.is_about_revocation() && !by_this_node.is_refused_as_revoked());
    }

    #[test]
    fn failures_are_classified_by_error_code() {
        for (reason, expected) in [
            ("closed by the peer: it has expired (CERTIFICATE_EXPIRED)", [true, false, true]),
            ("the relay has no policy (POLICY_MISSING)", [false, true, true]),
            ("refused (SESSION_NOT_ALLOWED)", [false, true, true]),
            ("refused (ROLE_NOT_ALLOWED)", [false, false, true]),
            ("lost: the peer has fallen silent (SILENT)", [false, false, false]),
        ] {
            let failure = SessionFailure(reason);
            assert_eq!([failure.is_of_identity(), failure.is_of_authorization(), failure.is_refusal()], expected);
        }
    }
}
