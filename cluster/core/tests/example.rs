//! Runs the example, including its assertions.

#[path = "../examples/lamp.rs"]
mod lamp;

#[test]
fn lamp_example_runs() {
    lamp::main();
}
