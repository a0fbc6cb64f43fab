//! Handlers for `/api/tokens`, which manage one-time join tokens and build the `join` command for them.

use std::{collections::BTreeSet, fmt::Write as _, time::Duration};

use postroad_api::endpoint;
use postroad_cluster::{
    command::{Action, VerifierBytes},
    id::{Name, TokenId},
    state::{ClusterState, TokenHolder},
};
use postroad_core::{
    collect::StableSort,
    time::{Clock as _, WallTime},
};
use postroad_host::{
    config::keys::{Kind, refuse_impossible},
    output::{errors::Failure, shell::quoted},
};
use postroad_trust::{Fingerprint, JoinSecret};
use serde_json::json;

use super::{
    ApiResult, ApiState,
    request::{ApiRequest, Route, data, serve},
    types,
};

pub(super) const ROUTES: &[Route] = &[
    serve(endpoint::TOKEN_LIST.pattern, &ApiState::token_list),
    serve(endpoint::TOKEN_CREATE.pattern, &ApiState::token_create),
    serve(endpoint::TOKEN_REVOKE.pattern, &ApiState::token_revoke),
];

/// The command to run on the joining host. It passes the token in the environment, which other users cannot see.
fn command(wanted: &types::TokenCreate, token: &types::Token) -> String {
    let mut line = format!("POSTROAD_JOIN_TOKEN={} postroad join", token.token);
    for seed in &token.seeds {
        // Writing to a String cannot fail.
        let _ = write!(line, " --seed {}", quoted(seed));
    }
    let _ = write!(line, " --fingerprint {}", token.fingerprint);
    // The name defaults to the host name.
    for (flag, value) in [("name", wanted.name.as_ref().map(Name::as_str)), ("advertise", wanted.advertise.as_deref())]
    {
        if let Some(value) = value {
            let _ = write!(line, " --{flag} {}", quoted(value));
        }
    }
    if wanted.run {
        line.push_str(" --run");
    }
    line
}

/// The seed addresses: the control nodes that can issue certificates to joining hosts.
fn seeds(state: &ClusterState) -> Vec<String> {
    let controls = state.controls().into_iter().filter(|(node, _)| state.issuers.contains_key(node));
    controls.map(|(_, address)| address).collect()
}

/// Builds the API response for a new token.
pub(super) fn invitation(
    state: &ClusterState,
    secret: &JoinSecret,
    wanted: &types::TokenCreate,
    expires: WallTime,
) -> types::Token {
    let mut token = types::Token {
        token: secret.to_text(),
        id: secret.id().to_string(),
        role: wanted.role,
        expires,
        seeds: seeds(state),
        fingerprint: state.authorities.first().map_or_default(|der| Fingerprint::of(der).to_string()),
        command: String::new(),
    };
    token.command = command(wanted, &token);
    token
}

fn row(state: &ClusterState, id: TokenId, now: WallTime) -> Option<types::TokenRow> {
    let record = state.tokens.get(&id)?;
    let word = match (record.holder.used(), record.revoked) {
        (Some(_), _) => "used",
        (None, Some(_)) => "revoked",
        (None, None) if record.expires <= now => "expired",
        (None, None) => "open",
    };
    let user = record.holder.used().map(|used| {
        state.nodes.get(&used.node).map_or_else(|| used.node.to_string(), |record| record.name.to_string())
    });
    Some(types::TokenRow {
        id: id.to_string(),
        roles: record.roles.iter().copied().collect(),
        expires: record.expires,
        state: word.to_owned(),
        used_by: user,
        used: record.holder.used().map(|used| used.at),
        name: match &record.holder {
            TokenHolder::Named(name) => Some(name.to_string()),
            TokenHolder::Again { node, .. } => state.nodes.get(node).map(|record| record.name.to_string()),
            TokenHolder::Anyone | TokenHolder::Used(_) => None,
        },
    })
}

impl ApiState {
    async fn token_create(&self, call: &ApiRequest) -> ApiResult {
        let wanted = call.read(endpoint::TOKEN_CREATE)?;
        if let Some(address) = &wanted.advertise {
            refuse_impossible(address)?;
            Kind::HostPort.check_text(address).map_err(|wrong| Failure::usage(format!("advertise {wrong}")))?;
        }
        let (state, _) = self.state().await?;
        let context = self.context();
        let secret = JoinSecret::generate(&*context.entropy);
        let expires = context.clock.wall().after(Duration::from_secs(wanted.valid_seconds));
        let token = secret.id();
        let verifier = VerifierBytes(secret.hash());
        let roles = BTreeSet::from([wanted.role]);
        let action = match &wanted.name {
            Some(name) => Action::TokenCreateFor { token, verifier, roles, expires, name: name.clone() },
            None => Action::TokenCreate { token, verifier, roles, expires },
        };
        self.propose(action).await?;
        Ok(endpoint::TOKEN_CREATE.answer(&invitation(&state, &secret, &wanted, expires)))
    }

    async fn token_list(&self, _: &ApiRequest) -> ApiResult {
        let (state, warnings) = self.state().await?;
        let now = self.context().clock.wall();
        let mut rows: Vec<types::TokenRow> = state.tokens.keys().filter_map(|id| row(&state, *id, now)).collect();
        rows.stable_sort_by_key(|row| (row.state != "open", row.expires));
        Ok(endpoint::TOKEN_LIST.answer(&types::TokenList { tokens: rows }).warn(warnings))
    }

    async fn token_revoke(&self, call: &ApiRequest) -> ApiResult {
        let id = call.parameter.as_str();
        let number = id.strip_prefix("token-").and_then(|number| number.parse().ok());
        let token = number.map(TokenId).ok_or_else(|| {
            Failure::usage(format!("{id:?} is not a token ID, such as token-123"))
                .hint("List the tokens: postroad token list")
        })?;
        self.propose(Action::TokenRevoke { token }).await?;
        Ok(data(json!({ "id": id })))
    }
}

#[cfg(test)]
mod tests {
    use postroad_cluster::id::Role;

    use super::*;

    #[test]
    fn join_command_is_complete_and_keeps_token_out_of_process_list() {
        let wanted = types::TokenCreate {
            role: Role::Relay,
            valid_seconds: 3_600,
            name: Some("fra-1".parse().unwrap()),
            advertise: Some("fra-1.example.com:9443".into()),
            run: true,
        };
        let token = types::Token {
            token: "prt1-abc".into(),
            id: "token-1".into(),
            role: Role::Relay,
            expires: WallTime(0),
            seeds: vec!["ams:9443".into(), "nyc:9443".into()],
            fingerprint: "00ff".into(),
            command: String::new(),
        };
        assert_eq!(
            command(&wanted, &token),
            "POSTROAD_JOIN_TOKEN=prt1-abc postroad join --seed ams:9443 --seed nyc:9443 --fingerprint 00ff \
             --name fra-1 --advertise fra-1.example.com:9443 --run"
        );
        let open = types::TokenCreate { role: Role::Node, name: None, advertise: None, run: false, ..wanted };
        assert!(command(&open, &token).ends_with("--fingerprint 00ff"), "the command should have no placeholders");
        let bracketed = types::Token { seeds: vec!["[2001:db8::1]:9443".into()], ..token };
        assert!(
            command(&open, &bracketed).contains(" --seed '[2001:db8::1]:9443' "),
            "brackets must be quoted for the shell"
        );
    }
}
