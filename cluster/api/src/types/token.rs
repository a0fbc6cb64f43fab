//! JSON types for join tokens.

use postroad_cluster::id::{Name, Role};
use postroad_core::time::WallTime;
use serde::{Deserialize, Serialize};

/// The request for `token create` and `relay add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokenCreate {
    /// The role of the joining node.
    pub role: Role,
    /// How long the token is valid, in seconds.
    pub valid_seconds: u64,
    /// If set, the token can only be used to join under this name.
    pub name: Option<Name>,
    /// The advertised address of the joining node, if the token fixes it.
    pub advertise: Option<String>,
    /// Whether the printed command also runs the node.
    pub run: bool,
}

/// A new token and the command that uses it. It contains the secret and is only shown once.
#[derive(Clone, Serialize, Deserialize)]
pub struct Token {
    /// The secret itself.
    pub token: String,
    /// The token ID, which is not secret.
    pub id: String,
    /// The role of the joining node.
    pub role: Role,
    /// When the token expires, in milliseconds since the Unix epoch.
    pub expires: WallTime,
    /// The addresses of the control nodes that accept the joining node.
    pub seeds: Vec<String>,
    /// The fingerprint of the cluster's authority.
    pub fingerprint: String,
    /// The command to run on the joining host.
    pub command: String,
}

/// An entry in the token list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRow {
    pub id: String,
    /// The roles of the joining node.
    pub roles: Vec<Role>,
    pub expires: WallTime,
    /// `open`, `used`, `expired` or `revoked`.
    pub state: String,
    /// The node that used the token.
    pub used_by: Option<String>,
    pub used: Option<WallTime>,
    /// The name to which the token is restricted, if it has one and is still unused.
    #[serde(default)]
    pub name: Option<String>,
}

/// All tokens of which the cluster still has a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenList {
    pub tokens: Vec<TokenRow>,
}
