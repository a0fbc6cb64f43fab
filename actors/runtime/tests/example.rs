//! Checks that the example runs to completion.

#[path = "../examples/counter.rs"]
mod counter;

#[test]
fn the_counter_is_restarted_and_played_again() {
    assert!(counter::main().is_ok());
}
