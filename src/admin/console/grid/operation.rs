//! Operation buttons for table cells. Only the browser shows them.

use super::{Cell, Target, cell};
use crate::console::operate::catalog::Operation;

/// A button that opens an operation's form for `subject`. Use `and` to put several in one cell.
pub(in crate::console) fn button(label: &str, operation: &Operation, subject: &str) -> Cell {
    button_with(label, operation, subject, &[])
}

/// Like [`button`], but prefills some inputs, identified by their IDs.
pub(in crate::console) fn button_with(
    label: &str,
    operation: &Operation,
    subject: &str,
    filled: &[(&str, &str)],
) -> Cell {
    let (path, mut query) = operation.form_of(subject);
    for (id, value) in filled {
        query = query.with(id, value);
    }
    cell(label).to(Target::Page(path, query)).wide()
}
