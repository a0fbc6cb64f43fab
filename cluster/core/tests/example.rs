//! Runs the example, including its assertions.

#[path = "../examples/lamp.rs"]
mod lamp;

#[test]
fn the_lamp_goes_out_and_is_played_again() {
    lamp::main();
}
