//! The buttons of operations in a grid. Only the browser shows them.

use super::{Cell, Target, cell};
use crate::console::operate::catalog::Operation;

/// A button that opens the form of an operation for the subject `of`. Several in one cell are joined with `and`.
pub(in crate::console) fn button(label: &str, operation: &Operation, of: &str) -> Cell {
    button_with(label, operation, of, &[])
}

/// The same with some inputs filled in, each by its id.
pub(in crate::console) fn button_with(label: &str, operation: &Operation, of: &str, filled: &[(&str, &str)]) -> Cell {
    let (path, mut query) = operation.form_of(of);
    for (id, value) in filled {
        query = query.with(id, value);
    }
    cell(label).to(Target::Page(path, query)).wide()
}
