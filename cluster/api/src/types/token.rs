//! The JSON of the tokens with which nodes join.

use postroad_cluster::id::{Name, Role};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// What `token create` and `relay add` ask for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenCreate {
    /// The role of the joiner.
    pub role: Role,
    /// How long the token waits for its joiner, in seconds.
    pub valid_seconds: u64,
    /// The only name under which somebody may join with it, if it is fixed.
    pub name: Option<Name>,
    /// The address at which others reach the joiner, if it is fixed.
    pub advertise: Option<String>,
    /// Whether the printed command also runs the node.
    pub run: bool,
}

/// A new token with the command that uses it. It contains the secret, and is shown once.
#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    /// The secret itself.
    pub token: String,
    /// Its id, which is no secret.
    pub id: String,
    /// The role of the joiner.
    pub role: Role,
    /// When it expires, in milliseconds since 1970.
    pub expires: WallTime,
    /// Control nodes that accept the joiner.
    pub seeds: Vec<String>,
    /// The fingerprint of the cluster's authority.
    pub fingerprint: String,
    /// The command for the joiner's host.
    pub command: String,
}

/// A token as it is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRow {
    pub id: String,
    /// The role of the joiner.
    pub roles: Vec<Role>,
    pub expires: WallTime,
    /// `open`, `used`, `expired` or `revoked`.
    pub state: String,
    /// Who used it.
    pub used_by: Option<String>,
    pub used: Option<WallTime>,
    /// The only name under which somebody may join with it, if it has one and is unused.
    #[serde(default)]
    pub name: Option<String>,
}

/// Every token that the cluster remembers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenList {
    pub tokens: Vec<TokenRow>,
}
