//! Planted defects (injected faults), which tests use to prove that their checks detect a fault. Each defect has a
//! per-thread switch, because each simulation runs on its own thread.
//!
//! The build profile decides whether a build includes them. With a Cargo feature, the binary and the tests would need
//! different feature sets, so every crate would be compiled twice.

use std::{cell::Cell, thread::LocalKey};

/// Whether this build has planted defects. A release build has none, unless it asks for the feature `mutations`.
pub const POSSIBLE: bool = cfg!(any(debug_assertions, feature = "mutations"));

/// What a node logs if its build has planted defects. A test looks for these words in the packaged programs.
pub const NOTICE: &str = "this build has the planted defects of the tests, which are all switched off";

/// Reads the switch of a defect. Where none is possible, the result is a constant, and the compiler drops the defect.
#[inline]
pub fn read<T: Copy + Default>(switch: &'static LocalKey<Cell<T>>) -> T {
    if POSSIBLE { switch.get() } else { T::default() }
}
