//! Applies revocations on the relay. The relay removes the registrations of revoked routes, rejects new requests for
//! them, and tells every session which version it has applied.

use super::{Effect, Relay};
use crate::{
    id::Version,
    relays::{revocation::Revocations, wire::session::RelayRequest},
};

impl Relay {
    pub(super) fn revoked(&mut self, revocations: Revocations, effects: &mut Vec<Effect>) {
        if revocations == self.revocations {
            return;
        }
        self.revocations = revocations;
        let revoked = self
            .registrations
            .iter()
            .filter(|(link, known)| self.revocations.is_revoked(**link, known.generation) && !self.replaces(**link));
        for link in revoked.map(|(link, _)| *link).collect::<Vec<_>>() {
            self.registration_end(link);
        }
        for connection in self.sessions.values().copied().collect::<Vec<_>>() {
            self.announce_applied(connection, effects);
        }
    }

    /// Whether the link has a newer, live route. If so, the old registration stays until the new one arrives, so that
    /// consumers wait instead of being rejected (RP-31). The old registration admits no tunnels.
    fn replaces(&self, link: crate::id::LinkId) -> bool {
        let route = self.policy.as_ref().and_then(|held| held.policy.routes.get(&link));
        route.is_some_and(|route| !self.revocations.is_revoked(link, route.generation))
    }

    /// Tells a session which version this relay has applied. Does nothing if there are no revocations.
    pub(super) fn announce_applied(&self, connection: u64, effects: &mut Vec<Effect>) {
        if self.revocations.version == Version(0) {
            return;
        }
        let revocations = self.revocations.version;
        let version = self.policy.as_ref().map_or(revocations, |held| held.version.max(revocations));
        effects.push(Effect::Notify { connection, request: RelayRequest::Applied { version, revocations } });
    }
}
