//! Prints the demo's narration: headings, actions, injected failures and observed results.

use std::time::Duration;

use postroad_admin::console::prose::wrap;
use postroad_host::output::progress::ProgressOutput;

/// Prints the heading of a section.
pub(super) fn heading(progress: &ProgressOutput, text: &str) {
    progress.line("");
    progress.line(progress.style().heading(text));
}

/// Prints an explanation.
pub(super) fn note(progress: &ProgressOutput, text: &str) {
    print_wrapped(progress, "  ", text);
}

/// Prints a failure that the demo causes on purpose.
pub(super) fn injected_failure(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().bad("✗"), text);
}

/// Prints a planned change.
pub(super) fn change(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().warning("→"), text);
}

/// Prints a result. Call it only after the result was actually observed.
pub(super) fn observed(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().good("✓"), text);
}

/// Prints an unexpected problem that does not stop the demo.
pub(super) fn warning(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().warning("!"), text);
}

/// Prints a command or address without wrapping, so that the user can copy it.
pub(super) fn to_copy(progress: &ProgressOutput, text: &str) {
    progress.line(format!("    {text}"));
}

/// A duration to a tenth of a second.
pub(super) fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn print_marked(progress: &ProgressOutput, mark: &str, text: &str) {
    print_wrapped(progress, &format!("  {mark} "), text);
}

fn print_wrapped(progress: &ProgressOutput, beginning: &str, text: &str) {
    progress.line(wrap(beginning, text).join("\n"));
}
