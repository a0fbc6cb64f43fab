//! Creates, revokes, redeems and prunes one-time join tokens.

use core::time::Duration;

use postroad_core::time::WallTime;

use super::{Change, ClusterState, NodeRecord, TokenHolder, TokenRecord, TokenUse, node};
use crate::{
    capability::Entry,
    command::{Enrolment, Outcome},
    id::{NodeId, Role, TokenId},
    limits::{TOKEN_LIFETIME_MAX, TOKENS_OPEN_MAX, TOKENS_REMEMBERED_MAX},
    refusal::{Refusal, code},
};

const NEW_TOKEN_HINT: &str = "Create a new token: postroad token create --role node";

impl TokenHolder {
    /// Who used the token, and when.
    #[must_use]
    pub const fn used(&self) -> Option<&TokenUse> {
        match self {
            Self::Used(used) => Some(used),
            Self::Anyone | Self::Named(_) | Self::Again { .. } => None,
        }
    }
}

impl TokenRecord {
    /// The hint for creating a similar token. The first role implies the others.
    fn new_token_hint(&self) -> String {
        format!("Create a new token: {}", self.create_again())
    }

    fn create_again(&self) -> String {
        let role = self.roles.first().copied().unwrap_or(Role::Node);
        format!("postroad token create --role {role}")
    }

    /// Whether the token can still be used.
    #[must_use]
    pub fn is_open(&self, now: WallTime) -> bool {
        self.holder.used().is_none() && self.revoked.is_none() && now < self.expires
    }
}

impl ClusterState {
    pub(super) fn token_create(
        &mut self,
        now: WallTime,
        token: TokenId,
        record: TokenRecord,
    ) -> Result<Change, Refusal> {
        check_roles(&record)?;
        check_lifetime(now, record.expires)?;
        match self.tokens.get(&token) {
            Some(known) if *known == record => return Ok(Change::None(None)),
            Some(_) => {
                return Err(Refusal::new(code::TOKEN_EXISTS, format!("{token} already exists"), NEW_TOKEN_HINT));
            }
            None => {}
        }
        if self.tokens.values().filter(|known| known.is_open(now)).count() >= TOKENS_OPEN_MAX {
            return Err(Refusal::new(
                code::TOO_MANY,
                format!("the cluster has reached its limit of {TOKENS_OPEN_MAX} unused tokens"),
                "Revoke tokens that you no longer need: postroad token list, postroad token revoke TOKEN",
            ));
        }
        let whose = match &record.holder {
            // Fail now. Otherwise the join would fail later, possibly for someone who cannot create another token.
            TokenHolder::Named(name) => {
                self.check_name(name)?;
                format!("{name} with ")
            }
            TokenHolder::Again { node, .. } => format!("the re-enrolment of {} with ", self.node(*node)?.name),
            _ => String::new(),
        };
        self.forget_tokens(now);
        let what = format!("{token} made for {whose}{}", node::describe_roles(&record.roles));
        self.tokens.insert(token, record);
        Ok(Change::made(what))
    }

    /// Makes space for one more token by removing unusable tokens, earliest expiry first.
    fn forget_tokens(&mut self, now: WallTime) {
        while self.tokens.len() >= TOKENS_REMEMBERED_MAX {
            let closed = self.tokens.iter().filter(|(_, record)| !record.is_open(now));
            let Some(oldest) = closed.min_by_key(|(token, record)| (record.expires, **token)).map(|(token, _)| *token)
            else {
                return;
            };
            self.tokens.remove(&oldest);
        }
    }

    pub(super) fn token_revoke(&mut self, now: WallTime, token: TokenId) -> Result<Change, Refusal> {
        let record = self.token(token, "List the tokens: postroad token list")?;
        if let Some(used) = record.holder.used() {
            let hint = match self.nodes.get(&used.node) {
                Some(node) => format!(
                    "If you do not trust the host that used it, remove its node: postroad node remove {}",
                    node.name
                ),
                None => String::new(),
            };
            return Err(Refusal::new(code::TOKEN_USED, self.describe_use(now, used), hint));
        }
        if record.revoked.is_some() {
            return Ok(Change::None(None));
        }
        self.tokens.entry(token).and_modify(|record| record.revoked = Some(now));
        Ok(Change::made(format!("{token} revoked")))
    }

    // A token admits exactly one joiner. A retry by that joiner gets the same response.
    pub(super) fn enrol(&mut self, entry: Entry, token: TokenId, enrolment: Enrolment) -> Result<Change, Refusal> {
        let now = entry.at;
        let record = self.token(token, NEW_TOKEN_HINT)?;
        if let Some(used) = record.holder.used() {
            return self.enrolled_before(now, record, used, &enrolment).map(|outcome| Change::None(Some(outcome)));
        }
        if let Some(revoked) = record.revoked {
            let ago = ago(now, revoked);
            return Err(Refusal::new(
                code::TOKEN_REVOKED,
                format!("this token was revoked {ago}"),
                self.replacement_token_hint(now, record),
            ));
        }
        if record.expires <= now {
            let ago = ago(now, record.expires);
            return Err(Refusal::new(
                code::TOKEN_EXPIRED,
                format!("this token expired {ago}"),
                self.replacement_token_hint(now, record),
            ));
        }
        if let TokenHolder::Again { node, .. } = record.holder {
            return self.reenrol(entry, token, node, &enrolment);
        }
        if let TokenHolder::Named(name) = &record.holder
            && *name != enrolment.name
        {
            return Err(Refusal::new(
                code::TOKEN_OTHER_NAME,
                format!("this token was created for {name} and cannot be used by {}", enrolment.name),
                format!(
                    "Join with --name {name}, or create a new token: {} --name {}",
                    record.create_again(),
                    enrolment.name
                ),
            ));
        }
        let roles = record.roles.clone();
        self.check_new_node(&enrolment, &roles)?;
        let node = NodeId(self.last_node.0 + 1);
        let public = enrolment.public;
        let what = format!("{} joined as {node} with {} by {token}", enrolment.name, node::describe_roles(&roles));
        self.last_node = node;
        self.insert_unpromoted(node, NodeRecord::new(enrolment, roles.clone(), now));
        self.tokens
            .entry(token)
            .and_modify(|record| record.holder = TokenHolder::Used(TokenUse { node, public, at: now }));
        Ok(Change::Made { what: Some(what), outcome: Some(Outcome::Enrolled { node, roles }) })
    }

    /// The hint for a token that expired or was revoked before it was used.
    fn replacement_token_hint(&self, now: WallTime, ended: &TokenRecord) -> String {
        let TokenHolder::Again { node, .. } = ended.holder else { return ended.new_token_hint() };
        let Some(NodeRecord { name, .. }) = self.nodes.get(&node) else { return ended.new_token_hint() };
        let is_for_node =
            |token: &TokenRecord| matches!(token.holder, TokenHolder::Again { node: other, .. } if other == node);
        if self.tokens.values().any(|other| is_for_node(other) && other.is_open(now)) {
            return format!(
                "Use the newer command for {name}, or create a new command: postroad node re-enroll {name}"
            );
        }
        format!("Create a new command: postroad node re-enroll {name}")
    }

    fn enrolled_before(
        &self,
        now: WallTime,
        token: &TokenRecord,
        used: &TokenUse,
        enrolment: &Enrolment,
    ) -> Result<Outcome, Refusal> {
        match self.nodes.get(&used.node) {
            Some(record) if [used.public, record.public] == [enrolment.public; 2] && record.name == enrolment.name => {
                Ok(Outcome::Enrolled { node: used.node, roles: record.roles.clone() })
            }
            _ => Err(Refusal::new(code::TOKEN_USED, self.describe_use(now, used), token.new_token_hint())),
        }
    }

    fn describe_use(&self, now: WallTime, used: &TokenUse) -> String {
        let ago = ago(now, used.at);
        match self.nodes.get(&used.node) {
            Some(node) => format!("this token was used {ago} by host {}", node.name),
            None => format!("this token was used {ago} by {}, which has since been removed", used.node),
        }
    }

    fn token(&self, token: TokenId, hint: &str) -> Result<&TokenRecord, Refusal> {
        self.tokens
            .get(&token)
            .ok_or_else(|| Refusal::new(code::TOKEN_UNKNOWN, format!("{token} is unknown to this cluster"), hint))
    }
}

fn check_roles(record: &TokenRecord) -> Result<(), Refusal> {
    let operator = record.roles.contains(&Role::Operator);
    if record.roles.is_empty() || (operator && record.roles.len() > 1) {
        return Err(Refusal::new(
            code::ROLES_INVALID,
            format!(
                "cannot create a token for {}: this combination of roles is invalid",
                node::describe_roles(&record.roles)
            ),
            "Choose any of control, relay and node, or only operator: postroad token create --role node",
        ));
    }
    Ok(())
}

fn check_lifetime(now: WallTime, expires: WallTime) -> Result<(), Refusal> {
    let hint = "Choose at most 7 days: postroad token create --role node --valid-for 1h";
    if expires <= now {
        return Err(Refusal::new(
            code::TOKEN_LIFETIME,
            format!("the token would have expired {}", ago(now, expires)),
            hint,
        ));
    }
    if expires.since(now) > TOKEN_LIFETIME_MAX {
        let message = format!("the token would be valid for {}", describe_duration(expires.since(now)));
        return Err(Refusal::new(code::TOKEN_LIFETIME, message, hint));
    }
    Ok(())
}

fn ago(now: WallTime, then: WallTime) -> String {
    format!("{} ago", describe_duration(now.since(then)))
}

fn describe_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} d", seconds / 86_400),
    }
}
