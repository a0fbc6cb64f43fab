//! Captures panics during a run. Tasks swallow panics, so a panic hook records them on the threads that execute runs.

use std::{cell::RefCell, panic, sync::Once};

thread_local! {
    static NOTED: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Records this thread's panics from now on.
pub(crate) fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let other = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let noted = NOTED.with_borrow_mut(|noted| noted.as_mut().map(|noted| noted.push(info.to_string())));
            if noted.is_none() {
                other(info);
            }
        }));
    });
    NOTED.set(Some(Vec::new()));
}

/// Returns the panics that this thread recorded since [`watch`] was called.
pub(crate) fn take() -> Vec<String> {
    NOTED.take().unwrap_or_default()
}
