//! Property test with random orders and faults. The bench checks the state after each log entry, and that two replicas
//! never run at the same time.

use postroad_cluster::{
    command::Action,
    workload::{
        change::ReplicaOrder,
        data::{DataOrder, DataRole, Origin},
    },
};

use super::bench::{A, B, Bench, C, Fault, Reach, container, process};

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[usize::try_from(self.below(all.len() as u64)).unwrap()]
    }
}

/// Applies a random order or fault. Many orders are rejected, and a rejected order must change nothing.
fn disturb(bench: &mut Bench, dice: &mut Dice) {
    let node = dice.pick(&[A, B, C]);
    match dice.below(20) {
        0..=3 => _ = bench.order(ReplicaOrder::MoveTo(node)),
        4..=6 => _ = bench.data(DataOrder::Promote(node)),
        7 | 8 => _ = bench.data(dice.pick(&[DataOrder::Discard(node), DataOrder::Cancel])),
        9 => _ = bench.order(dice.pick(&[ReplicaOrder::Stop, ReplicaOrder::Start, ReplicaOrder::Restart])),
        10 | 11 => _ = bench.list(dice.pick(&[&[A, B, C][..], &[C, B, A], &[A, B], &[B, C], &[C, A], &[node]])),
        12 if bench.state.node(node).is_ok() => bench.drain(node, dice.below(3) == 0),
        13 => bench.elect(),
        14 => bench.host(node).fault = dice.pick(&[None, None, Some(Fault::Full), Some(Fault::StuckAfterStop)]),
        15 if dice.below(8) == 0 => _ = bench.apply(Action::NodeRemoveForced { node }),
        _ => bench.host(node).reach = dice.pick(&[Reach::Up, Reach::Up, Reach::Up, Reach::Cut, Reach::Down]),
    }
}

#[test]
fn only_the_owner_writes_and_only_a_promotion_loses_a_write() {
    let (mut moves, mut promotions) = (0, 0);
    for seed in 0..30 {
        let mut spec = if seed % 2 == 0 { process(&[A, B, C]) } else { container(&[A, B], &["db"]) };
        (spec.data.promote_after_seconds, spec.data.max_loss_seconds) = (Some(120), Some(90));
        let (mut bench, mut dice) = (Bench::running(spec), Dice(seed));
        let (mut before, mut written) = (bench.ownership().clone(), 0);
        for _ in 0..600 {
            if dice.below(6) == 0 {
                disturb(&mut bench, &mut dice);
            }
            bench.tick();
            let ownership = bench.ownership().clone();
            assert!(ownership.term >= before.term, "seed {seed}");
            if ownership.since != before.since && matches!(ownership.origin, Origin::Moved(_)) {
                moves += 1;
            } else if ownership.since != before.since {
                (promotions, written) = (promotions + 1, 0);
            }
            if let Some(node) = bench.runner() {
                let host = &bench.hosts[&node];
                let expected = (ownership.owner, Some(DataRole::Owner { since: ownership.since }));
                assert_eq!((node, host.data.role), expected, "seed {seed}");
                assert!(host.writes > written, "seed {seed}: {node} lacks writes");
                written = host.writes;
            }
            before = ownership;
        }
        bench.until(1_200, |it| it.step().is_none());
    }
    assert!(moves > 25 && promotions > 5, "{moves} moves and {promotions} promotions");
}
