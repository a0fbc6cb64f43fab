//! The keys of `[update]`, which determine whose signed releases this host installs.

use super::{key::Key, kind::Kind};

pub(super) const KEYS: Key = Key {
    section: "update",
    name: "keys",
    kind: Kind::PublicKeys,
    default: None,
    // The example's 32 bytes are not a point on the curve, so nobody can sign with this key.
    example: "RWQAAAAAAAAAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
    summary: "The minisign public keys that this node trusts to sign the releases in an update. If unset, the node \
              does not install any release.",
    reason: "a release runs with all of the node's privileges, so only this host can decide whose releases to trust",
};
