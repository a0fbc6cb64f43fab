//! The lines that the demonstration prints: headings, and below them what is done, what breaks and what was observed.

use std::time::Duration;

use postroad_admin::console::prose::wrap;
use postroad_host::output::progress::ProgressOutput;

/// Begins a part.
pub(super) fn heading(progress: &ProgressOutput, text: &str) {
    progress.line("");
    progress.line(progress.style().heading(text));
}

/// What is set up, or how it works.
pub(super) fn note(progress: &ProgressOutput, text: &str) {
    print_wrapped(progress, "  ", text);
}

/// A failure that the demonstration causes.
pub(super) fn injected_failure(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().bad("✗"), text);
}

/// A planned change.
pub(super) fn change(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().warning("→"), text);
}

/// A result. To be printed only after it was observed.
pub(super) fn observed(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().good("✓"), text);
}

/// Something that did not go as planned, and does not stop the demonstration.
pub(super) fn warning(progress: &ProgressOutput, text: &str) {
    print_marked(progress, &progress.style().warning("!"), text);
}

/// A command or an address. It is never wrapped, because people copy it.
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
