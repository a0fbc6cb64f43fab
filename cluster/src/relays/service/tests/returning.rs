//! Tests a route that leaves the policy and returns with the same generation, without its node seeing either change.

use super::{Fixture, LINK, policy, revoked};
use crate::{
    id::Generation,
    relays::{
        service::{Event, GrantVerification},
        wire::session::NodeRequest,
    },
};

#[test]
fn registration_is_restored_with_its_route_unless_removed_in_between() {
    const UNREGISTER: NodeRequest = NodeRequest::Unregister { link: LINK, generation: Generation(1) };
    type InterimAction = fn(&mut Fixture);
    let cases: [(&str, InterimAction, usize); 4] = [
        ("nothing", |_| {}, 1),
        ("withdrawn", |fixture| _ = fixture.ask(11, UNREGISTER, GrantVerification::Absent), 0),
        ("revoked", |fixture| _ = fixture.on(revoked(9, &[(1, u64::MAX)])), 0),
        ("disconnected", |fixture| _ = fixture.on(Event::Disconnected { connection: 11, reason: String::new() }), 0),
    ];
    for (what, interruption, registrations) in cases {
        let mut fixture = Fixture::new();
        fixture.on(policy(8, &[]));
        assert_eq!(fixture.relay.gauges().registrations, 0);
        interruption(&mut fixture);
        fixture.on(policy(10, &[(1, 1, 2, 3)]));
        assert_eq!(fixture.relay.gauges().registrations, registrations, "{what}");
    }
}
