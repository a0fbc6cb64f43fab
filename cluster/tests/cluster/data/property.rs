//! Property test with random orders and faults. The fixture checks the state after each log entry, and that two
//! replicas never run at the same time.

use postroad_cluster::{
    command::Action,
    workload::{
        change::ReplicaOrder,
        data::{DataOrder, DataRole, Origin},
    },
};

use super::bench::{A, B, C, Fault, Fixture, Reachability, container, process};

struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.below(all.len() as u64)).unwrap()]
    }
}

/// Applies a random order or fault. Many orders are rejected, and a rejected order must change nothing.
fn disturb(fixture: &mut Fixture, rng: &mut Rng) {
    let node = rng.pick(&[A, B, C]);
    match rng.below(20) {
        0..=3 => _ = fixture.order(ReplicaOrder::MoveTo(node)),
        4..=6 => _ = fixture.data(DataOrder::Promote(node)),
        7 | 8 => _ = fixture.data(rng.pick(&[DataOrder::Discard(node), DataOrder::Cancel])),
        9 => _ = fixture.order(rng.pick(&[ReplicaOrder::Stop, ReplicaOrder::Start, ReplicaOrder::Restart])),
        10 | 11 => _ = fixture.list(rng.pick(&[&[A, B, C][..], &[C, B, A], &[A, B], &[B, C], &[C, A], &[node]])),
        12 if fixture.state.node(node).is_ok() => fixture.drain(node, rng.below(3) == 0),
        13 => fixture.elect(),
        14 => fixture.host(node).fault = rng.pick(&[None, None, Some(Fault::Full), Some(Fault::StuckAfterStop)]),
        15 if rng.below(8) == 0 => _ = fixture.apply(Action::NodeRemoveForced { node }),
        _ => {
            use Reachability::{Cut, Down, Up};
            fixture.host(node).reach = rng.pick(&[Up, Up, Up, Cut, Down]);
        }
    }
}

#[test]
fn only_the_owner_writes_and_only_a_promotion_loses_a_write() {
    let mut moves = 0;
    let mut promotions = 0;
    for seed in 0..30 {
        let mut spec = if seed % 2 == 0 { process(&[A, B, C]) } else { container(&[A, B], &["db"]) };
        spec.data.promote_after_seconds = Some(120);
        spec.data.max_loss_seconds = Some(90);
        let mut fixture = Fixture::running(spec);
        let mut rng = Rng(seed);
        let mut before = fixture.ownership().clone();
        let mut written = 0;
        for _ in 0..600 {
            if rng.below(6) == 0 {
                disturb(&mut fixture, &mut rng);
            }
            fixture.tick();
            let ownership = fixture.ownership().clone();
            assert!(ownership.term >= before.term, "seed {seed}");
            if ownership.since != before.since && matches!(ownership.origin, Origin::Moved(_)) {
                moves += 1;
            } else if ownership.since != before.since {
                promotions += 1;
                written = 0;
            }
            if let Some(node) = fixture.runner() {
                let host = &fixture.hosts[&node];
                let expected = (ownership.owner, Some(DataRole::Owner { since: ownership.since }));
                assert_eq!((node, host.data.role), expected, "seed {seed}");
                assert!(host.writes > written, "seed {seed}: {node} is missing writes");
                written = host.writes;
            }
            before = ownership;
        }
        fixture.until(1_200, |fixture| fixture.step().is_none());
    }
    assert!(moves > 25 && promotions > 5, "{moves} moves and {promotions} promotions");
}
