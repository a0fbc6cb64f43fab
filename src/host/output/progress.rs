//! Prints the progress of long operations: one line per step, plus a progress bar on a terminal.

use std::{
    io::{self, IsTerminal, Write},
    sync::{Arc, Mutex, PoisonError},
};

use super::result::Style;

/// The width of the progress bar, in characters.
const CELLS: usize = 24;
/// Clears the line of the progress bar.
const CLEAR: &str = "\r\x1b[2K";

/// Prints progress. Write errors are ignored, so the operation continues even if nobody reads the output.
#[derive(Clone, Debug)]
pub struct ProgressOutput {
    style: Style,
    to_stderr: bool,
    terminal: bool,
    /// Whether the current line shows a progress bar. The lock is held during each write.
    bar: Arc<Mutex<bool>>,
}

impl ProgressOutput {
    /// Creates the output. With `json`, progress goes to standard error, because standard output is for the result.
    pub fn new(style: Style, json: bool) -> Self {
        let terminal = if json { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        let style = if json { Style { colour: style.colour && terminal } } else { style };
        Self { style, to_stderr: json, terminal, bar: Arc::default() }
    }

    /// Returns the output style.
    pub const fn style(&self) -> Style {
        self.style
    }

    pub const fn is_terminal(&self) -> bool {
        self.terminal
    }

    pub fn line(&self, line: impl AsRef<str>) {
        self.write(&format!("{}\n", line.as_ref()), false);
    }

    /// Shows the current step on a terminal. The next output overwrites it.
    pub fn progress(&self, share: f64, text: &str) {
        if self.terminal {
            self.write(&format!("    {} {text}", self.style.dim(bar(share))), true);
        }
    }

    /// Removes the progress bar.
    pub fn end_progress(&self) {
        self.write("", false);
    }

    fn write(&self, text: &str, is_bar: bool) {
        let mut bar = self.bar.lock().unwrap_or_else(PoisonError::into_inner);
        let clear = if std::mem::replace(&mut *bar, is_bar) { CLEAR } else { "" };
        let text = format!("{clear}{}", self.style.sanitize(text));
        let _ = if self.to_stderr { put(io::stderr().lock(), &text) } else { put(io::stdout().lock(), &text) };
    }
}

fn put(mut stream: impl Write, text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes())?;
    stream.flush()
}

fn bar(share: f64) -> String {
    let full = ((share.clamp(0.0, 1.0) * CELLS as f64) as usize).min(CELLS);
    format!("[{}{}]", "█".repeat(full), "·".repeat(CELLS - full))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_fills_and_clamps_at_full() {
        assert_eq!(bar(0.0), format!("[{}]", "·".repeat(CELLS)));
        assert_eq!(bar(0.5).chars().filter(|cell| *cell == '█').count(), CELLS / 2);
        assert_eq!(bar(7.0), format!("[{}]", "█".repeat(CELLS)));
    }
}
