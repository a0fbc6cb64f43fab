//! Tests that a keeper gives up a distant deadline when its running replica gets a lease.

use super::{
    keeper::{Order, Shortened},
    *,
};

/// The deadline that a node issues at this second to a replica without a lease.
const fn distant(second: u64) -> Deadline {
    Deadline { until: at((second + 600) * 1_000), grace: Duration::from_secs(10), kill: Duration::from_secs(2) }
}

const fn renewal(second: u64, terms: Terms) -> Order {
    let until = at(second * 1_000).saturating_add(terms.duration);
    Order::Extend(Deadline { until, grace: terms.grace, kill: terms.kill })
}

const fn shorten(second: u64) -> Order {
    Order::Shorten { below: distant(second).until }
}

#[test]
fn shortening_revokes_only_long_deadlines_issued_before_it() {
    let extend = |second| Order::Extend(distant(second));
    // Each order is paired with the second at which it arrives. Its own argument is the second at which it was sent.
    for (case, orders, until) in [
        ("in order", vec![(1, extend(1)), (2, shorten(2))], 42),
        ("before an earlier extension", vec![(2, shorten(2)), (3, extend(1))], 42),
        ("twice", vec![(2, shorten(2)), (3, shorten(3))], 42),
        ("after a later shortening", vec![(3, shorten(3)), (4, shorten(1)), (5, extend(2))], 43),
        ("late", vec![(100, shorten(2))], 140),
        ("after a slow lease", vec![(5, renewal(5, Terms::SLOW)), (5, shorten(2))], 45),
        ("the lease remains valid", vec![(2, shorten(2)), (35, renewal(35, Terms::FAST))], 43),
        ("followed by a long extension", vec![(2, shorten(2)), (3, extend(2))], 602),
        ("after the lease has ended", vec![(3, extend(2)), (4, shorten(2))], 602),
    ] {
        let mut keeper = Keeper::new(at(0), distant(0)).unwrap();
        for (second, order) in orders {
            on(&mut keeper, second * 1_000, order.into());
        }
        assert_eq!(keeper.deadline.until, at(until * 1_000), "{case}");
        assert_eq!(keeper.phase, keeper::Phase::Running, "{case}");
    }
}

#[test]
fn a_keeper_confirms_its_shorter_deadline_and_keeps_it() {
    let mut keeper = Keeper::new(at(0), distant(0)).unwrap();
    let answer = Shortened { below: distant(2).until, until: at(42_000) };
    let effects = on(&mut keeper, 2_000, shorten(2).into());
    assert_eq!(effects, [keeper::Effect::Confirm(answer), keeper::Effect::WakeAt { at: at(38_000) }]);
    assert_eq!(keeper.killed_at(at(2_000)), at(41_000));
    assert_eq!(on(&mut keeper, 38_000, keeper::Event::Timer)[0], keeper::Effect::Terminate);

    assert_eq!(answer.applied_to(distant(1).until), at(42_000));
    assert_eq!(answer.applied_to(distant(2).until), distant(2).until, "the response is older than that deadline");
}
