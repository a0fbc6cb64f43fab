//! The keys of `[update]`, which determine whose signed releases this host installs.

use super::{key::Key, kind::Kind};

pub(super) const KEYS: Key = Key {
    section: "update",
    name: "keys",
    kind: Kind::PublicKeys,
    default: None,
    // The example's 32 bytes are not a point on the curve, so nobody can sign with this key.
    example: "RWQAAAAAAAAAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
    summary: "The public keys, in minisign's format, whose signed releases this node installs in an update. If \
              unset, the node installs none.",
    reason: "a release runs with all the rights of the node, so only this host can say whose releases to trust",
};
