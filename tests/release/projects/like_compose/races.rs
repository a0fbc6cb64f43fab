//! Runs Compose's commands at random times while Postroad deploys or restarts the same project. Either of them may
//! fail, but two containers of the database never run on its data.

use std::{
    thread::{self, sleep},
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use super::manual_commands::{Kind, Shop};

const COMMANDS: [&str; 4] = ["up --detach", "down", "restart", "create"];

/// Postroad's work takes about this long.
const DELAY_MILLISECONDS_MAX: u64 = 5_000;

/// Each command opens two rounds. The random seed determines Postroad's work, the second command and the delays.
fn race(kind: Kind, seed: u64) {
    let Some(mut shop) = Shop::new(kind) else { return };
    let mut random = StdRng::seed_from_u64(seed);
    shop.story = format!("seed {seed}, {}", shop.story);
    for (round, first) in COMMANDS.into_iter().cycle().take(2 * COMMANDS.len()).enumerate() {
        let work = if random.random_bool(0.7) {
            format!("workload set shop --compose {} --timeout 15", shop.file())
        } else {
            "workload restart shop".to_owned()
        };
        let second = COMMANDS[random.random_range(0..COMMANDS.len())];
        let delays = [DELAY_MILLISECONDS_MAX, DELAY_MILLISECONDS_MAX / 5].map(|most| random.random_range(0..most));
        shop.story = format!("{}\n{work}, with {first} and {second} after {delays:?} ms", shop.story);
        shop.write(round + 1);
        thread::scope(|scope| {
            scope.spawn(|| {
                for (words, delay) in [first, second].into_iter().zip(delays) {
                    sleep(Duration::from_millis(delay));
                    let _ = shop.compose(words);
                }
            });
            let output = shop.env.hosts.cli(0, &work);
            assert_ne!(output.exit, 2, "the command was not understood: {}", output.text);
        });
        shop.had_one_writer();
        // After `down`, the project stays down until someone starts it.
        shop.workload("stop shop");
        shop.workload("start shop");
        shop.recovers();
    }
}

#[test]
fn an_added_project_keeps_one_writer_in_any_order_of_events() {
    race(Kind::Added, 1);
}

#[test]
fn an_adopted_project_keeps_one_writer_in_any_order_of_events() {
    race(Kind::Adopted, 2);
}

#[test]
fn a_project_with_a_lease_keeps_one_writer_in_any_order_of_events() {
    race(Kind::Leased, 3);
}
