//! Tests a route that leaves the policy and returns with the same generation, without its node seeing either change.

use super::{Bench, LINK, policy, revoked};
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
    type Meanwhile = fn(&mut Bench);
    let cases: [(&str, Meanwhile, usize); 4] = [
        ("nothing", |_| {}, 1),
        ("withdrawn", |bench| _ = bench.ask(11, UNREGISTER, GrantVerification::Absent), 0),
        ("revoked", |bench| _ = bench.on(revoked(9, &[(1, u64::MAX)])), 0),
        ("disconnected", |bench| _ = bench.on(Event::Disconnected { connection: 11, reason: String::new() }), 0),
    ];
    for (what, meanwhile, registrations) in cases {
        let mut bench = Bench::new();
        bench.on(policy(8, &[]));
        assert_eq!(bench.relay.gauges().registrations, 0);
        meanwhile(&mut bench);
        bench.on(policy(10, &[(1, 1, 2, 3)]));
        assert_eq!(bench.relay.gauges().registrations, registrations, "{what}");
    }
}
