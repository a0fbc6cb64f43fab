//! `postroad token create|list|revoke`: manages one-time join tokens.

use std::time::Duration;

use clap::{Args, Subcommand};
use postroad_api::{endpoint, types};
use postroad_cluster::{id::Role, limits::TOKEN_LIFETIME_MAX};
use postroad_core::time::WallTime;
use postroad_host::{
    input::trim_pasted,
    output::{
        errors::Failure,
        format::{self, now},
        result::Output,
        table::Table,
    },
};
use postroad_trust::JoinSecret;

use super::{Context, host_port};

/// Invite hosts to the cluster with one-time tokens
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad token create --role node")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Create a one-time token and print the join command for the new host
    #[command(after_help = "Example: postroad token create --role control --valid-for 30min\n\n\
                            The token is shown only once. Until it expires, anyone who has it can join one host, so \
                            share it securely. The printed command only joins the host. Afterwards, start its node \
                            with: postroad node")]
    Create {
        /// The new node's role: control (stores the cluster state and is also a relay), relay (carries link traffic) or
        /// node (needs no open port)
        #[arg(long, value_name = "ROLE", value_parser = joinable)]
        role: Role,
        /// How long the token is valid, such as 90s, 30min, 1h or 2d (at most 7d)
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = lifetime)]
        valid_for: Duration,
        /// Only allow a node with this name to join [default: any name, and the new node uses its host name]
        #[arg(long, value_name = "NAME")]
        name: Option<postroad_cluster::id::Name>,
        /// The address at which other nodes will reach the new control node or relay, for the printed command
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        advertise: Option<String>,
    },
    /// List tokens (secrets are not shown)
    #[command(after_help = "Example: postroad token list")]
    List,
    /// Revoke an unused token
    #[command(after_help = "Example: postroad token revoke token-4711")]
    Revoke {
        /// The token's id from postroad token list, or the token itself
        token: String,
    },
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the node is unreachable or the cluster rejects the request.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Create { role, valid_for, name, advertise } => {
                let request = types::TokenCreate {
                    role: *role,
                    valid_seconds: valid_for.as_secs(),
                    name: name.clone(),
                    advertise: advertise.clone(),
                    run: false,
                };
                create(context, &request)
            }
            Verb::List => list(context),
            Verb::Revoke { token } => revoke(context, trim_pasted(token)),
        }
    }
}

fn create(context: &Context, request: &types::TokenCreate) -> Result<Output, Failure> {
    let (token, mut output) = context.call(endpoint::TOKEN_CREATE.with(request))?;
    let ends = format::relative_time(token.expires, now());
    let address = match (&request.advertise, request.role) {
        (None, Role::Control | Role::Relay) => {
            "Other nodes must be able to reach the host. Add --advertise HOST:9443 to the command, unless \
             relay.advertised is set in its configuration.\n"
        }
        _ => "",
    };
    let then = match request.role {
        Role::Control => {
            "The command only joins the host, and then shows how to start the node.\n\
             Once the node is running, promote it on the same host: postroad control promote NAME --authority FILE"
        }
        _ => "The command only joins the host, and then shows how to start the node.",
    };
    output.human = format!(
        "one {} can join with this token, which expires {ends}. Run this on its host:\n\n\
         {}\n\n\
         {address}{then}\n\
         To undo: postroad token revoke {}",
        noun(request.role),
        token.command,
        token.id
    );
    Ok(output)
}

const fn noun(role: Role) -> &'static str {
    match role {
        Role::Control => "control node",
        Role::Relay => "relay",
        Role::Node => "node",
        Role::Operator => "operator",
    }
}

fn list(context: &Context) -> Result<Output, Failure> {
    let (types::TokenList { tokens }, mut output) = context.call(endpoint::TOKEN_LIST.request())?;
    let mut table = Table::new(["token", "for", "state", "expires", "used by"]);
    for token in &tokens {
        let mut roles = token.roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ");
        if let Some(name) = &token.name {
            roles = format!("{roles} as {name}");
        }
        let ends = if token.state == "open" { format::relative_time(token.expires, now()) } else { "-".to_owned() };
        let used = token.used_by.as_ref().map(|user| {
            let when = format::relative_time(token.used.unwrap_or(WallTime(0)), now());
            format!("{user}, {when}")
        });
        table.row([token.id.clone(), roles, token.state.clone(), ends, used.unwrap_or_default()]);
    }
    output.human = if table.is_empty() { "no tokens yet".to_owned() } else { table.render(context.style) };
    Ok(output)
}

fn revoke(context: &Context, token: &str) -> Result<Output, Failure> {
    let id = match JoinSecret::parse(token) {
        Ok(secret) => secret.id().to_string(),
        Err(_) if token.strip_prefix("token-").is_some_and(|number| number.parse::<u64>().is_ok()) => token.to_owned(),
        Err(_) => {
            return Err(Failure::usage("expected a token or a token id, such as token-123")
                .hint("To list the join tokens: postroad token list. For a console token: postroad console --revoke-token NAME"));
        }
    };
    let mut output = context.send(endpoint::TOKEN_REVOKE.request(&id))?;
    output.human = format!("revoked {id}; it can no longer be used to join");
    Ok(output)
}

fn joinable(text: &str) -> Result<Role, String> {
    match text.to_ascii_lowercase().parse::<Role>()? {
        // No protocol uses operator certificates yet, so such a token would be useless.
        Role::Operator => Err("expected control, relay or node".to_owned()),
        role => Ok(role),
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LifetimeError {
    #[error("expected a duration such as 90s, 30min, 1h or 2d")]
    UnknownUnit,
    #[error("must be at least 1s")]
    TooShort,
    #[error("must be at most 7d, because a forgotten token is a security risk")]
    TooLong,
}

/// Parses a duration such as `90s`, `30min`, `1h` or `2d`.
pub(super) fn lifetime(text: &str) -> Result<Duration, LifetimeError> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = match unit.trim().to_ascii_lowercase().as_str() {
        "s" | "sec" | "second" | "seconds" => 1,
        "m" | "min" | "minute" | "minutes" => 60,
        "h" | "hour" | "hours" => 3_600,
        "d" | "day" | "days" => 86_400,
        _ => return Err(LifetimeError::UnknownUnit),
    };
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    let max = TOKEN_LIFETIME_MAX.as_secs();
    match seconds {
        Some(seconds) if (1..=max).contains(&seconds) => Ok(Duration::from_secs(seconds)),
        Some(0) => Err(LifetimeError::TooShort),
        _ => Err(LifetimeError::TooLong),
    }
}

/// Creates the token for `relay add`.
pub(super) fn relay_add(context: &Context, request: &types::TokenCreate) -> Result<(Output, types::Token), Failure> {
    let (token, output) = context.call(endpoint::TOKEN_CREATE.with(request))?;
    Ok((output, token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lifetimes_within_bounds() {
        for (text, seconds) in
            [("90s", 90), ("30min", 1_800), ("5m", 300), ("1h", 3_600), ("7d", 604_800), ("2 Days", 172_800)]
        {
            assert_eq!(lifetime(text), Ok(Duration::from_secs(seconds)));
        }
        for bad in ["", "h", "1", "0h", "8d", "99999999999999999999d", "1.5h", "-1h"] {
            assert!(lifetime(bad).is_err(), "{bad}");
        }
    }
}
