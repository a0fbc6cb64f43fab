//! Tracks which node has registered the endpoint of each link on this relay. The route's generation guards each
//! registration against stale updates.

use postroad_core::{behavior::Turn, time::MonotonicTime};

use super::{
    ActivePolicy, Effect, GrantVerification, Registration, Relay, ReplyTarget, Step, admission,
    session::policy_required, too_many,
};
use crate::{
    id::{Generation, LinkId, NodeId},
    limits::{POLICY_TIMEOUT, REGISTRATIONS_PER_SESSION_MAX},
    refusal::{Refusal, code},
    relays::{
        grant::{self, GrantCheck, Right},
        wire::session::NodeResponse,
    },
};

impl Relay {
    pub(super) fn register(
        &mut self,
        turn: Turn,
        node: NodeId,
        link: LinkId,
        generation: Generation,
        presented: &GrantVerification,
    ) -> Step {
        let refused = |refusal: Refusal| Step::Respond(NodeResponse::Refused(refusal));
        let Some(held) = &self.policy else { return Step::Wait(POLICY_TIMEOUT, policy_required()) };
        if held.until <= turn.now {
            return refused(admission::policy_expired());
        }
        let grant = match admission::read(presented) {
            Ok(grant) => grant,
            Err(step) => return step,
        };
        let cluster = &held.cluster;
        let right = Right::Register;
        let wanted = GrantCheck { cluster, link, generation, holder: node, target: node, right, now: turn.wall };
        if let Err(refusal) = grant::check(grant, &wanted) {
            return refused(refusal.into());
        }
        if self.revocations.is_revoked(link, generation) {
            return refused(admission::revoked(link));
        }
        match admission::route(held, grant) {
            Ok(route) if route.target == node => {}
            Ok(_) => return refused(admission::mismatch(&format!("{link} is served by another node"))),
            Err(step) => return step,
        }
        if let Some(known) = self.registrations.get(&link)
            && known.node == node
            && known.generation > generation
        {
            let found = format!(
                "generation {} of {link} is already registered and is newer than {generation}",
                known.generation
            );
            return refused(Refusal::new(code::GENERATION_OLD, found, "Register the newest generation"));
        }
        let links = self.links_of.entry(node).or_default();
        if links.len() >= REGISTRATIONS_PER_SESSION_MAX && !links.contains(&link) {
            return refused(too_many(&format!(
                "{node} has reached the limit of {REGISTRATIONS_PER_SESSION_MAX} endpoints on this relay"
            )));
        }
        links.insert(link);
        // The previous generation stayed in service until this point (RP-31).
        self.registrations.insert(link, Registration { node, generation, held_until: None });
        self.counters.registered += 1;
        Step::Respond(NodeResponse::Done)
    }

    pub(super) fn unregister(
        &mut self,
        asker: ReplyTarget,
        node: NodeId,
        link: LinkId,
        generation: Generation,
        effects: &mut Vec<Effect>,
    ) {
        if self.registrations.get(&link).is_some_and(|known| known.node == node && known.generation <= generation) {
            self.registration_end(link);
        }
        if self.unrouted.get(&node).and_then(|links| links.get(&link)).is_some_and(|known| *known <= generation) {
            self.unrouted.entry(node).or_default().remove(&link);
        }
        self.waiting_unregistered(asker.connection, link, generation, effects);
        self.reply(asker.reply, NodeResponse::Done, effects);
    }

    pub(super) fn registration_end(&mut self, link: LinkId) {
        let Some(known) = self.registrations.remove(&link) else { return };
        if let Some(links) = self.links_of.get_mut(&known.node) {
            links.remove(&link);
            if links.is_empty() {
                self.links_of.remove(&known.node);
            }
        }
    }

    pub(super) fn registrations_end(&mut self, node: NodeId) {
        self.unrouted.remove(&node);
        for link in self.links_of.remove(&node).unwrap_or_default() {
            self.registrations.remove(&link);
        }
    }

    /// Keeps the registrations of a node that announced a restart, so that consumers are told that it is restarting.
    pub(super) fn hold_registrations(&mut self, node: NodeId, until: MonotonicTime) {
        self.unrouted.remove(&node);
        self.mark(node, Some(until));
    }

    /// Reactivates the registrations of a node that has reconnected.
    pub(super) fn resume_registrations(&mut self, node: NodeId) {
        self.mark(node, None);
    }

    fn mark(&mut self, node: NodeId, until: Option<MonotonicTime>) {
        for link in self.links_of.get(&node).into_iter().flatten() {
            if let Some(known) = self.registrations.get_mut(link) {
                known.held_until = until;
            }
        }
    }

    pub(super) fn expire_registrations(&mut self, now: MonotonicTime) {
        let over = |known: &Registration| known.held_until.is_some_and(|until| until <= now);
        let links = self.registrations.iter().filter(|(_, known)| over(known)).map(|(link, _)| *link);
        for link in links.collect::<Vec<_>>() {
            self.registration_end(link);
        }
    }

    /// Removes registrations that the policy no longer allows, because the route was deleted or another node now serves
    /// it (RP-35).
    ///
    /// If a route has a newer generation, the old registration stays until the new one arrives (RP-31). Tunnels are
    /// admitted only for the policy's generation.
    pub(super) fn close_unrouted(&mut self, held: &ActivePolicy) {
        let live = |link: &LinkId, known: &Registration| {
            held.policy.routes.get(link).is_some_and(|route| route.target == known.node)
        };
        let gone =
            self.registrations.iter().filter(|(link, known)| !live(link, known)).map(|(link, known)| (*link, *known));
        for (link, known) in gone.collect::<Vec<_>>() {
            self.registration_end(link);
            if self.sessions.contains_key(&known.node) {
                let links = self.unrouted.entry(known.node).or_default();
                if links.len() < REGISTRATIONS_PER_SESSION_MAX {
                    links.insert(link, known.generation);
                }
            }
        }
    }

    /// Restores registrations whose routes have returned unchanged, as workload routes do. A node that skipped the
    /// snapshots in between would never register them again.
    pub(super) fn restore_routed(&mut self, held: &ActivePolicy) {
        let all = self
            .unrouted
            .iter()
            .flat_map(|(node, links)| links.iter().map(|(link, generation)| (*node, *link, *generation)));
        let is_routed = |(node, link, _): &(NodeId, LinkId, Generation)| {
            held.policy.routes.get(link).is_some_and(|route| route.target == *node)
        };
        for (node, link, generation) in all.filter(is_routed).collect::<Vec<_>>() {
            self.unrouted.entry(node).or_default().remove(&link);
            if !self.revocations.is_revoked(link, generation) && !self.registrations.contains_key(&link) {
                self.links_of.entry(node).or_default().insert(link);
                self.registrations.insert(link, Registration { node, generation, held_until: None });
            }
        }
    }
}
