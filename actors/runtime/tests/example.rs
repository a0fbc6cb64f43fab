//! Checks that the example runs to completion.

#[path = "../examples/counter.rs"]
mod counter;

#[test]
fn counter_example_runs() {
    assert!(counter::main().is_ok());
}
