//! Tests a balancer's routing: the maximum age, and the balancer's own view of the media relays.

use core::time::Duration;

use postroad_core::behavior::{Behavior, Turn};
use proptest::prelude::*;

use super::*;
use crate::media::{
    balancer::{Effect, Event, MediaBalancer, Observation, Routing, Source, Unplaced},
    budget::Budget,
    table::Mode,
    view::BalancerView,
};

const AGENT: Source = Source::Agent { boot: 1 };

struct Balancer {
    behavior: MediaBalancer,
    /// The routing that the effects last published.
    routing: Routing,
    now_ms: u64,
}

fn view(states: &str) -> BalancerView {
    BalancerView { version: Version(7), table: table(3), findings: findings(states), confirmed: Some(timestamp(0)) }
}

impl Balancer {
    fn new(source: Source, view: BalancerView, local: &str) -> Self {
        let routing = Routing::new(source);
        let mut balancer = Self { behavior: MediaBalancer::new(routing.clone()), routing, now_ms: 0 };
        assert_eq!(balancer.place(), Err(Unplaced::NoTable));
        balancer.activate(view);
        balancer.observe(local);
        balancer
    }

    fn on(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.behavior.on(Turn { now: time(self.now_ms), ..Turn::default() }, event, &mut effects);
        if let Some(Effect::Route(routing)) = effects.first() {
            self.routing.clone_from(routing);
        }
        effects
    }

    fn activate(&mut self, view: BalancerView) -> Vec<Effect> {
        self.on(Event::View(Some(Box::new(view))))
    }

    fn observe(&mut self, states: &str) -> Vec<Effect> {
        let observation = |state| match state {
            RelayState::Down => Observation::Lost("silent".into()),
            RelayState::Draining => Observation::GoAway(None),
            _ => Observation::Answers,
        };
        self.on(Event::Observed(health(states).map(|(relay, health)| (relay, observation(health.state))).collect()))
    }

    fn place(&self) -> Result<Name, Unplaced> {
        self.routing.place(time(self.now_ms), &namespace(FINAL)).map(|placed| placed.relay)
    }
}

// Five tests cover CA-5: new requests (here); open requests; real viewers; the default compared with the measured time;
// a database balancer, which has no such limit.
#[test]
fn rejects_new_requests_past_the_maximum_age() {
    let stale = |age| Err(Unplaced::Stale { version: Version(7), age, limit: Duration::from_secs(30) });
    for (source, confirmed, now_ms, expected) in [
        (AGENT, Some(timestamp(0)), 30_000, Ok(name("c"))),
        (AGENT, Some(timestamp(0)), 30_001, stale(Some(Duration::from_millis(30_001)))),
        (AGENT, Some(timestamp(2)), 1, stale(None)),
        (AGENT, None, 1, stale(None)),
        (Source::Agent { boot: 2 }, Some(timestamp(0)), 1, stale(None)),
        (Source::File, None, 1_000_000, Ok(name("c"))),
    ] {
        let balancer = Balancer { now_ms, ..Balancer::new(source, BalancerView { confirmed, ..view("") }, "uuu") };
        assert_eq!(balancer.place(), expected, "{source:?} at {now_ms} ms");
    }
}

// CA-5
#[test]
fn stale_table_moves_open_requests_only_if_required_and_to_a_live_session() {
    for (local, current, fresh, stale) in [
        ("uuu", "b", "c", "stays"),
        ("uux", "c", "a", "a"),
        ("-ux", "c", "a", "b"),
        ("--g", "c", "a", "stays"),
        ("--x", "c", "a", "ends"),
        ("xxx", "c", "ends", "ends"),
    ] {
        let routing = Balancer::new(AGENT, view(""), local).routing;
        let at = |ms| match routing.place_open(time(ms), &namespace(FINAL), &name(current)) {
            Ok(Some(placed)) => placed.relay.to_string(),
            Ok(None) => "stays".to_owned(),
            Err(_) => "ends".to_owned(),
        };
        assert_eq!([at(0), at(31_000)], [fresh, stale], "{local}");
    }
}

// CA-8 is covered by three tests: the balancer (here); the log; a new leader.
#[test]
fn versions_and_losses_are_reported_and_a_confirmation_resets_only_the_age() {
    let mut balancer = Balancer { now_ms: 9_000, ..Balancer::new(AGENT, view(""), "uuu") };
    assert!(balancer.observe("uux").contains(&Effect::Report(None)));
    let effects = balancer.activate(BalancerView { confirmed: Some(timestamp(9_000)), ..view("") });
    assert!(matches!(effects[..], [Effect::Route(_)]), "{effects:?}");
    assert_eq!((balancer.routing.age(time(9_000)), balancer.place()), (Some(Duration::ZERO), Ok(name("a"))));
    let next = BalancerView { version: Version(8), table: Table { max_age_seconds: 12, ..table(3) }, ..view("") };
    assert!(balancer.activate(next).contains(&Effect::Report(Some(Duration::from_secs(2)))));
}

// CA-11
#[test]
fn loss_is_cleared_by_a_stable_session_or_a_new_relay_address() {
    let mut balancer = Balancer::new(AGENT, view(""), "uux");
    assert!(balancer.observe("uuu").contains(&Effect::ReturnAt(time(5_000))));
    for (now_ms, local, relay) in [(4_000, "uux", "a"), (4_500, "uuu", "a"), (9_499, "uuu", "a"), (9_500, "", "c")] {
        balancer.now_ms = now_ms;
        balancer.observe(local);
        assert_eq!(balancer.place(), Ok(name(relay)), "at {now_ms} ms");
    }
    balancer.observe("uux");
    let mut replaced = view("");
    spec(&mut replaced.table, "c").address = "other.example:443".into();
    balancer.activate(replaced);
    assert_eq!(balancer.place(), Ok(name("c")));
}

// CA-11
#[test]
fn a_goaway_is_followed_only_to_a_relay_of_the_table() {
    for (to, relay) in [("B.example:443", "b"), ("b.example:444", "a"), ("evil.example:443", "a")] {
        let mut balancer = Balancer::new(AGENT, view(""), "uuu");
        balancer.on(Event::Observed([(name("c"), Observation::GoAway(Some(to.into())))].into()));
        assert_eq!(balancer.place(), Ok(name(relay)), "{to}");
        balancer.observe("uux");
        assert_eq!(balancer.place(), Ok(name(relay)), "{to}, after the relay is gone");
    }
}

// This keeps its placement as close as possible to that of the other balancers.
#[test]
fn a_balancer_that_has_missed_the_goaway_follows_the_agreed_successor() {
    let mut view = view("uug");
    view.findings.health.get_mut(&name("c")).unwrap().successor = Some(name("b"));
    assert_eq!(Balancer::new(AGENT, view, "uux").place(), Ok(name("b")));
}

#[test]
fn budget_resets_with_each_window() {
    let mut budget = Budget::default();
    let taken = [0, 1, 400, 1_000].map(|ms| budget.take(time(ms), 2, Duration::from_secs(1)));
    assert_eq!(taken, [Ok(()), Ok(()), Err(Duration::from_millis(600)), Ok(())]);
}

proptest! {
    // CA-11: the table's order of preference is unchanged.
    #[test]
    fn local_view_can_only_exclude_relays(agreed in "[ux]{3}", local in "[ux-]{3}") {
        let is_left = |index: &usize| agreed.as_bytes()[*index] != b'x' && local.as_bytes()[*index] != b'x';
        let expected = [2, 0, 1].into_iter().find(is_left).and_then(|index| relays().nth(index));
        prop_assert_eq!(Balancer::new(AGENT, view(&agreed), &local).place().ok(), expected);
    }

    // CA-12: without an agent, only the balancer's own observations exist.
    #[test]
    fn redirects_follow_the_distributed_health(agreed in "[urgx]{3}", local in "[ugx-]{3}") {
        let table = Table { mode: Mode::Redirect, ..table(3) };
        for (source, agreed, deciding) in [(AGENT, &agreed[..], &agreed), (Source::File, "", &local)] {
            let balancer = Balancer::new(source, BalancerView { table: table.clone(), ..view(agreed) }, &local);
            let expected = findings(deciding).place(&table, &namespace(FINAL)).map(|placed| placed.relay);
            prop_assert_eq!(balancer.place().ok(), expected);
        }
    }
}

#[test]
fn a_confirmation_from_the_future_never_becomes_fresh() {
    let mut balancer = Balancer::new(AGENT, BalancerView { confirmed: Some(timestamp(60_000)), ..view("") }, "uuu");
    balancer.now_ms = 61_000;
    assert!(matches!(balancer.place(), Err(Unplaced::Stale { .. })));
}

#[test]
fn standby_is_the_next_relay_unless_it_is_draining() {
    for (states, next) in [("uuu", Some("a")), ("xuu", Some("b")), ("gxu", None)] {
        let routing = Balancer::new(AGENT, view(""), states).routing;
        assert_eq!(routing.standby(&namespace(FINAL), &name("c")), next.map(name), "{states}");
    }
}
