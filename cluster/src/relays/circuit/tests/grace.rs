//! Tests a circuit whose ends are lagging and have extended timeouts.

use core::time::Duration;

use super::{A, B, Simulation, ms};

fn set_grace(simulation: &mut Simulation, grace: Duration) {
    for end in &mut simulation.ends {
        end.circuit.set_grace(grace);
    }
}

#[test]
fn overloaded_end_leaves_a_dead_relay_only_after_timeout_plus_grace_period() {
    for grace_ms in [100, 400, 2_000] {
        let mut simulation = Simulation::new(&[(7, 1), (8, 1), (9, 1)]);
        simulation.ends[A].sends = true;
        simulation.run(ms(2_200));
        set_grace(&mut simulation, ms(grace_ms));
        simulation.kill(7);
        simulation.run(ms(grace_ms + 40));
        assert_eq!((simulation.on(A), simulation.on(B), simulation.moves(A)), (7, 7, 0), "{grace_ms} ms");
        simulation.run(ms(100));
        assert_ne!(simulation.on(A), 7, "{grace_ms} ms");
        assert_eq!((simulation.on(B), simulation.moves(A)), (simulation.on(A), 1), "{grace_ms} ms");
    }
}

#[test]
fn a_relay_that_is_slower_by_less_than_the_grace_is_kept() {
    for (grace, is_kept) in [(Duration::ZERO, false), (ms(400), true)] {
        let mut simulation = Simulation::new(&[(7, 1), (8, 1)]);
        simulation.ends[A].sends = true;
        simulation.run(ms(2_200));
        set_grace(&mut simulation, grace);
        simulation.relay(7).delay = [ms(150); 2];
        simulation.run(ms(5_000));
        assert_eq!(simulation.moves(A) == 0, is_kept, "{grace:?}");
    }
}

#[test]
fn overloaded_end_defers_probe_rounds_until_it_recovers() {
    let probes = |simulation: &mut Simulation| {
        simulation.ends[A].probes.clear();
        simulation.run(ms(30_000));
        simulation.ends[A].probes.len()
    };
    let [mut punctual, mut late] = [(); 2].map(|()| Simulation::new(&[(7, 1), (8, 1)]));
    punctual.run(ms(2_200));
    late.run(ms(2_200));
    let usual = probes(&mut punctual);
    assert!(usual > 0);
    set_grace(&mut late, ms(400));
    assert_eq!(probes(&mut late), 0);
    set_grace(&mut late, Duration::ZERO);
    assert_eq!(probes(&mut late), usual);
    assert_eq!(probes(&mut late), 0, "probing should stop after the deferred round");
}
