//! Holds requests that cannot be decided yet, because they are waiting for the policy that covers them (RP-32) or for
//! an endpoint that is about to be registered.

use postroad_core::behavior::Turn;

use super::{
    ActivePolicy, Effect, GrantVerification, PendingRequest, Relay, ReplyTarget, Step,
    admission::{TunnelCount, TunnelRequest},
    ended,
};
use crate::{
    id::{Generation, LinkId},
    limits::VERSION_AHEAD_MAX,
    refusal::{Refusal, code},
    relays::wire::session::{NodeRequest, NodeResponse},
};

impl Relay {
    /// Handles a newly arrived request.
    pub(super) fn attempt(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
        request: NodeRequest,
        grant: GrantVerification,
        effects: &mut Vec<Effect>,
    ) {
        if let Err(refusal) = self.check_capacity(asker) {
            return self.reject(asker, &request, refusal, effects);
        }
        let registered = registered_link(&request);
        match self.decide(turn, asker, &request, &grant, effects) {
            Step::Respond(NodeResponse::Refused(refusal)) => self.reject(asker, &request, refusal, effects),
            Step::Respond(response) => {
                self.reply(asker.reply, response, effects);
                if let Some(link) = registered {
                    self.retry_matching(turn, |request| admitted_link(request) == Some(link), effects);
                }
            }
            Step::Requested => self.defer_reply(asker),
            Step::Wait(duration, refusal) => {
                self.defer_reply(asker);
                self.last_waiting += 1;
                let since = turn.now;
                let until = turn.now.saturating_add(duration);
                self.waiting.insert(self.last_waiting, PendingRequest { asker, request, grant, since, until, refusal });
            }
        }
    }

    /// The next step of a request in the current state.
    fn decide(
        &mut self,
        turn: Turn,
        asker: ReplyTarget,
        request: &NodeRequest,
        grant: &GrantVerification,
        effects: &mut Vec<Effect>,
    ) -> Step {
        let Some(node) = self.connections.get(&asker.connection).map(|known| known.node) else {
            return Step::Respond(NodeResponse::Refused(ended("the session has ended")));
        };
        let tunnel_request = |tunnels, link, generation| TunnelRequest { consumer: node, tunnels, link, generation };
        match *request {
            NodeRequest::Hello { session } => self.hello(turn, asker, session, effects),
            NodeRequest::Register { link, generation, .. } => self.register(turn, node, link, generation, grant),
            NodeRequest::Admit { tunnel, link, generation, .. } => {
                self.admit(turn, asker, &tunnel_request(TunnelCount::One(tunnel), link, generation), grant, effects)
            }
            NodeRequest::AdmitBatch { ref tunnels, link, generation, .. } => self.admit(
                turn,
                asker,
                &tunnel_request(TunnelCount::Ahead(tunnels.clone()), link, generation),
                grant,
                effects,
            ),
            _ => Step::Respond(NodeResponse::Done),
        }
    }

    /// Rejects a request immediately. A node that is not allowed a session here is also disconnected.
    fn reject(&mut self, asker: ReplyTarget, request: &NodeRequest, refusal: Refusal, effects: &mut Vec<Effect>) {
        let reason = refusal.message.clone();
        self.reply(asker.reply, NodeResponse::Refused(refusal), effects);
        self.close_refused(asker, request, reason, effects);
    }

    fn close_refused(&mut self, asker: ReplyTarget, request: &NodeRequest, reason: String, effects: &mut Vec<Effect>) {
        let ungreeted = self.connections.get(&asker.connection).is_some_and(|known| known.session.is_none());
        if ungreeted && matches!(request, NodeRequest::Hello { .. }) {
            self.end(asker.connection, &reason, effects);
            effects.push(Effect::CloseSession { connection: asker.connection, reason });
        }
    }

    /// Retries the waiting requests that match `concerned`.
    fn retry_matching(&mut self, turn: Turn, concerned: impl Fn(&NodeRequest) -> bool, effects: &mut Vec<Effect>) {
        let numbers = self.waiting.iter().filter(|(_, waiting)| concerned(&waiting.request)).map(|(number, _)| *number);
        for number in numbers.collect::<Vec<_>>() {
            self.retry_request(turn, number, effects);
        }
    }

    fn retry_request(&mut self, turn: Turn, number: u64, effects: &mut Vec<Effect>) {
        // The request may be gone, because an earlier request of the same turn may have ended its connection.
        let Some(mut waiting) = self.waiting.remove(&number) else { return };
        match self.decide(turn, waiting.asker, &waiting.request, &waiting.grant, effects) {
            Step::Respond(response) => {
                let reason = match &response {
                    NodeResponse::Refused(refusal) => Some(refusal.message.clone()),
                    _ => None,
                };
                self.settle(waiting.asker, response, effects);
                if let Some(reason) = reason {
                    self.close_refused(waiting.asker, &waiting.request, reason, effects);
                }
            }
            Step::Requested => {}
            Step::Wait(duration, refusal) => {
                waiting.until = waiting.since.saturating_add(duration);
                waiting.refusal = refusal;
                self.waiting.insert(number, waiting);
            }
        }
    }

    /// Applies the policy from a newly accepted snapshot.
    pub(super) fn on_new_policy(&mut self, turn: Turn, held: ActivePolicy, effects: &mut Vec<Effect>) {
        // Ignore an older policy, unless the active one is far ahead. In that case the active policy came from a
        // control node that has since been removed.
        let outdated = |active: &ActivePolicy| active.version.0.saturating_sub(held.version.0);
        if self.policy.as_ref().is_some_and(|active| (1..=VERSION_AHEAD_MAX).contains(&outdated(active))) {
            return;
        }
        let same = self.policy.as_ref().is_some_and(|active| active.policy == held.policy);
        if !same {
            self.close_unauthorized(&held, effects);
            self.close_unrouted(&held);
            self.restore_routed(&held);
            self.close_unjoined(&held, effects);
            self.greeted.retain(|node| held.policy.nodes.contains_key(node));
        }
        let drained = self.is_draining();
        self.policy = Some(held);
        if self.is_draining() != drained {
            self.notify_all(effects);
        }
        self.disconnect_drained(turn.now, effects);
        let unknown = self.waiting.iter().filter(|(_, waiting)| waiting.grant == GrantVerification::Unknown);
        let checks = unknown.filter_map(|(number, waiting)| match &waiting.request {
            NodeRequest::Register { grant, .. }
            | NodeRequest::Admit { grant, .. }
            | NodeRequest::AdmitBatch { grant, .. } => {
                Some(Effect::VerifyGrant { waiting: *number, grant: grant.clone() })
            }
            _ => None,
        });
        effects.extend(checks);
        self.retry_matching(turn, |request| admitted_link(request).is_none(), effects);
        self.retry_matching(turn, |request| admitted_link(request).is_some(), effects);
    }

    pub(super) fn checked(&mut self, turn: Turn, number: u64, grant: GrantVerification, effects: &mut Vec<Effect>) {
        let Some(waiting) = self.waiting.get_mut(&number) else { return };
        waiting.grant = grant;
        let link = registered_link(&waiting.request);
        self.retry_request(turn, number, effects);
        if let Some(link) = link {
            self.retry_matching(turn, |request| admitted_link(request) == Some(link), effects);
        }
    }

    pub(super) fn waiting_sweep(&mut self, turn: Turn, effects: &mut Vec<Effect>) {
        let over = self.waiting.iter().filter(|(_, waiting)| waiting.until <= turn.now).map(|(number, _)| *number);
        for number in over.collect::<Vec<_>>() {
            let Some(waiting) = self.waiting.remove(&number) else { continue };
            let reason = waiting.refusal.message.clone();
            self.settle(waiting.asker, NodeResponse::Refused(waiting.refusal), effects);
            self.close_refused(waiting.asker, &waiting.request, reason, effects);
        }
    }

    pub(super) fn waiting_end(&mut self, connection: u64, effects: &mut Vec<Effect>) {
        self.waiting_drop(|waiting| waiting.asker.connection == connection, &ended("the session has ended"), effects);
    }

    /// Drops a waiting registration request that the node has withdrawn.
    pub(super) fn waiting_unregistered(
        &mut self,
        connection: u64,
        link: LinkId,
        up_to: Generation,
        effects: &mut Vec<Effect>,
    ) {
        let concerned = |waiting: &PendingRequest| {
            let registers = matches!(waiting.request, NodeRequest::Register { link: of, generation, .. }
                if of == link && generation <= up_to);
            registers && waiting.asker.connection == connection
        };
        let refusal = Refusal::new(code::GENERATION_OLD, "the node withdrew the registration", "");
        self.waiting_drop(concerned, &refusal, effects);
    }

    fn waiting_drop(
        &mut self,
        concerned: impl Fn(&PendingRequest) -> bool,
        refusal: &Refusal,
        effects: &mut Vec<Effect>,
    ) {
        let numbers = self.waiting.iter().filter(|(_, waiting)| concerned(waiting)).map(|(number, _)| *number);
        for number in numbers.collect::<Vec<_>>() {
            if let Some(waiting) = self.waiting.remove(&number) {
                self.settle(waiting.asker, NodeResponse::Refused(refusal.clone()), effects);
            }
        }
    }
}

const fn registered_link(request: &NodeRequest) -> Option<LinkId> {
    match request {
        NodeRequest::Register { link, .. } => Some(*link),
        _ => None,
    }
}

const fn admitted_link(request: &NodeRequest) -> Option<LinkId> {
    match request {
        NodeRequest::Admit { link, .. } | NodeRequest::AdmitBatch { link, .. } => Some(*link),
        _ => None,
    }
}
