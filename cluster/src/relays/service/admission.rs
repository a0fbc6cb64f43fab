//! Decides whether a consumer may open a tunnel through this relay.
//!
//! The request is checked against the policy, the grant and the registration. The relay then notifies the target node,
//! whose response determines the result.

use postroad_core::behavior::Turn;

use super::{
    ActivePolicy, Effect, GrantVerification, Relay, ReplyTarget, RequestPurpose, Step, absent_error,
    session::policy_required,
};
use crate::{
    id::{Generation, LinkId, NodeId, TunnelId},
    limits::{ENDPOINT_TIMEOUT, POLICY_TIMEOUT},
    refusal::{Refusal, code},
    relays::{
        grant::{self, Grant, GrantCheck, Right},
        view::PolicyRoute,
        wire::session::{NodeResponse, RelayRequest},
    },
};

/// A consumer's request.
pub(super) struct TunnelRequest {
    pub(super) consumer: NodeId,
    pub(super) tunnels: TunnelCount,
    pub(super) link: LinkId,
    pub(super) generation: Generation,
}

/// The requested tunnels.
pub(super) enum TunnelCount {
    /// A single tunnel for a flow that is waiting.
    One(TunnelId),
    /// A batch of tunnels for later flows.
    Ahead(Vec<TunnelId>),
}

impl TunnelRequest {
    /// Builds the notification for the target node.
    fn to_request(&self) -> RelayRequest {
        let Self { consumer, link, generation, .. } = *self;
        match &self.tunnels {
            TunnelCount::One(tunnel) => RelayRequest::Admission { tunnel: *tunnel, link, generation, consumer },
            TunnelCount::Ahead(tunnels) => {
                RelayRequest::AdmissionBatch { tunnels: tunnels.clone(), link, generation, consumer }
            }
        }
    }

    const fn tunnels(&self) -> u64 {
        match &self.tunnels {
            TunnelCount::One(_) => 1,
            TunnelCount::Ahead(tunnels) => tunnels.len() as u64,
        }
    }
}

impl Relay {
    pub(super) fn admit(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
        request: &TunnelRequest,
        presented: &GrantVerification,
        effects: &mut Vec<Effect>,
    ) -> Step {
        let target = match self.admissible(turn, request, presented) {
            Ok(target) => target,
            Err(step) => return step,
        };
        let Some(connection) = self.sessions.get(&target).copied() else {
            return Step::Wait(ENDPOINT_TIMEOUT, absent_error("the link's target node is not connected to this relay"));
        };
        let asking = asker.connection;
        let reply = asker.reply;
        let tunnels = request.tunnels();
        let what = RequestPurpose::Admission { connection: asking, reply, target, tunnels };
        self.send_request(connection, what, request.to_request(), effects);
        Step::Requested
    }

    /// Returns the target node if the policy, grant and registration allow the tunnel.
    fn admissible(
        &mut self,
        turn: Turn,
        request: &TunnelRequest,
        presented: &GrantVerification,
    ) -> Result<NodeId, Step> {
        let refused = |refusal: Refusal| Err(Step::Respond(NodeResponse::Refused(refusal)));
        let Some(held) = &self.policy else { return Err(Step::Wait(POLICY_TIMEOUT, policy_required())) };
        if held.until <= turn.now {
            return refused(policy_expired());
        }
        if held.policy.drain.is_some() {
            return refused(super::drain::draining());
        }
        let grant = read(presented)?;
        let link = request.link;
        let generation = request.generation;
        let holder = request.consumer;
        let cluster = &held.cluster;
        let target = grant.target;
        let right = Right::Open;
        if let Err(refusal) =
            grant::check(grant, &GrantCheck { cluster, link, generation, holder, target, right, now: turn.wall })
        {
            return refused(refusal.into());
        }
        if self.revocations.is_revoked(link, generation) {
            return refused(revoked(link));
        }
        let route = route(held, grant)?;
        if route.target != target || !route.consumers.contains(&holder) {
            return refused(mismatch(&format!("{link} does not connect {holder} to {target}")));
        }
        if let Some(refusal) = self.shedding.tunnel(turn.now, link, holder, route.is_reserved) {
            return refused(refusal);
        }
        match self.registrations.get(&link) {
            Some(known) if known.node == target && known.held_until.is_some() => refused(restarting()),
            Some(known) if known.node == target && known.generation == generation => Ok(target),
            _ if !self.sessions.contains_key(&target) => {
                Err(Step::Wait(ENDPOINT_TIMEOUT, absent_error("the link's target node is not connected to this relay")))
            }
            _ => Err(Step::Wait(ENDPOINT_TIMEOUT, endpoint_absent())),
        }
    }

    pub(super) fn on_admission_response(
        &mut self,
        asker: ReplyTarget,
        target: NodeId,
        tunnels: u64,
        refusal: Option<Refusal>,
        effects: &mut Vec<Effect>,
    ) {
        let response = match refusal {
            None => {
                self.counters.admitted += tunnels;
                NodeResponse::Admitted { target }
            }
            Some(refusal) => NodeResponse::Refused(refusal),
        };
        self.settle(asker, response, effects);
    }
}

/// Returns the verified grant, or the next step for a request without a valid one.
pub(super) fn read(presented: &GrantVerification) -> Result<&Grant, Step> {
    match presented {
        GrantVerification::Good(grant) => Ok(grant.get()),
        GrantVerification::Unknown => {
            Err(Step::Wait(POLICY_TIMEOUT, untrusted("its signer is not a control node known to this relay")))
        }
        GrantVerification::Absent | GrantVerification::Bad => {
            Err(Step::Respond(NodeResponse::Refused(untrusted("its signature is invalid"))))
        }
    }
}

/// Returns the live route for a grant.
///
/// A grant that is ahead of the policy waits for the next policy (RP-32). It is ahead if it is for a newer generation,
/// or if it is for an unknown link and was issued no earlier than the policy. Any other mismatch means that the route
/// was revoked.
pub(super) fn route<'a>(held: &'a ActivePolicy, grant: &Grant) -> Result<&'a PolicyRoute, Step> {
    match held.policy.routes.get(&grant.link) {
        Some(route) if route.generation == grant.generation => Ok(route),
        Some(route) if route.generation < grant.generation => {
            let found = format!(
                "{} is {} on this relay, but the grant is for {}",
                grant.link, route.generation, grant.generation
            );
            Err(Step::Wait(POLICY_TIMEOUT, mismatch(&found)))
        }
        None if grant.issued >= held.issued => {
            Err(Step::Wait(POLICY_TIMEOUT, mismatch(&format!("{} is unknown to this relay", grant.link))))
        }
        Some(route) => {
            let found =
                format!("{} is now {}, but the grant is for {}", grant.link, route.generation, grant.generation);
            Err(Step::Respond(NodeResponse::Refused(mismatch(&found))))
        }
        None => {
            let found = format!("{} was deleted", grant.link);
            Err(Step::Respond(NodeResponse::Refused(mismatch(&found))))
        }
    }
}

/// The error for a revoked route, which may still be in the relay's policy.
pub(super) fn revoked(link: LinkId) -> Refusal {
    mismatch(&format!("this route of {link} was revoked"))
}

// RP-62: the text "does not match policy" is stable.
pub(super) fn mismatch(found: &str) -> Refusal {
    Refusal::new(
        code::POLICY_MISMATCH,
        format!("the request does not match policy: {found}"),
        "The link was changed or deleted, or a snapshot is delayed. For details: postroad explain NAME",
    )
}

pub(super) fn policy_expired() -> Refusal {
    Refusal::new(
        code::POLICY_EXPIRED,
        "this relay's policy lease has expired: it rejects new connections until a control node renews the lease",
        "Bring a majority of the control nodes back online. To see their state: postroad control list",
    )
}

fn untrusted(found: &str) -> Refusal {
    Refusal::new(
        code::GRANT_UNTRUSTED,
        format!("the grant is not trusted: {found}"),
        "Check that the node and the relay can reach a control node: postroad status",
    )
}

// RP-34, RP-62: the text is stable.
fn restarting() -> Refusal {
    Refusal::new(code::ENDPOINT_RESTARTING, "target endpoint is restarting", "Wait a few seconds and try again")
}

fn endpoint_absent() -> Refusal {
    Refusal::new(
        code::ENDPOINT_ABSENT,
        "the link's target node has not registered its endpoint with this relay",
        "It may be registered with another relay. For details: postroad explain NAME",
    )
}
