//! Prints a command's result as human-readable text or JSON, and determines the exit status.

use std::{
    borrow::Cow,
    fmt::{Display, Write as _},
    io::{self, IsTerminal, Write},
    process::ExitCode,
};

pub use postroad_api::Output;
use postroad_cluster::{
    printable::{plain_except, plain_text, printable},
    refusal::Kind,
};
use serde_json::Value;

use super::errors::Failure;

/// The style of human-readable output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Whether to use color.
    pub colour: bool,
}

impl Style {
    /// Returns the style for standard output. Color is used on a terminal, unless `NO_COLOR` is set and non-empty.
    pub fn of_terminal() -> Self {
        let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { colour: io::stdout().is_terminal() && !refused }
    }

    pub fn heading(self, text: impl Display) -> String {
        self.paint("1", text)
    }

    /// Styles a healthy state.
    pub fn good(self, text: impl Display) -> String {
        self.paint("32", text)
    }

    /// Styles something that needs attention.
    pub fn warning(self, text: impl Display) -> String {
        self.paint("33", text)
    }

    /// Styles an error.
    pub fn bad(self, text: impl Display) -> String {
        self.paint("31", text)
    }

    /// Styles less important text.
    pub fn dim(self, text: impl Display) -> String {
        self.paint("2", text)
    }

    /// Sanitizes terminal control characters, except for newlines, tabs and this style's own color codes.
    pub(super) fn sanitize(self, text: &str) -> Cow<'_, str> {
        const OWN: [&str; 8] = ["\n", "\t", "\x1b[0m", "\x1b[1m", "\x1b[2m", "\x1b[31m", "\x1b[32m", "\x1b[33m"];
        if self.colour { plain_except(text, &OWN) } else { plain_text(text) }
    }

    fn paint(self, code: &str, text: impl Display) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_string() }
    }
}

/// Prints a command's result. JSON always goes to standard output, so a script only has to read one stream.
/// Human-readable errors and warnings go to standard error.
pub fn print(result: &Result<Output, Failure>, json: bool) -> ExitCode {
    let exit = match result {
        Ok(output) => output.exit,
        Err(failure) => Some(failure.kind),
    };
    let exit = ExitCode::from(exit.map_or(0, Kind::exit_status));
    let written = match result {
        Ok(output) if json => line(io::stdout(), &safe_json(&output.envelope())),
        Err(failure) if json => line(io::stdout(), &safe_json(&failure.envelope())),
        Ok(output) => output
            .warnings
            .iter()
            .try_for_each(|warning| line(io::stderr(), &format!("warning: {}", plain_text(warning))))
            .and_then(|()| line(io::stdout(), &for_stdout(&output.human)))
            .and_then(|()| line(io::stdout(), &follow(output))),
        Err(failure) => line(io::stderr(), &plain_text(&failure.to_string())),
    };
    match written {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit,
        Err(error) => {
            // If standard error is closed too, there is nowhere to report it.
            let _ = line(io::stderr(), &format!("could not write the output: {error}"));
            Kind::Failed.exit_status().into()
        }
        Ok(()) => exit,
    }
}

/// Sanitizes the text for a terminal. Redirected output is unchanged, because it may be a file such as an export.
fn for_stdout(text: &str) -> Cow<'_, str> {
    if io::stdout().is_terminal() { Style::of_terminal().sanitize(text) } else { Cow::Borrowed(text) }
}

/// JSON only requires escaping the first 32 control characters. This escapes the rest too, without changing any value.
fn safe_json(value: &Value) -> String {
    let mut json = String::new();
    for ch in value.to_string().chars() {
        if matches!(printable(ch.encode_utf8(&mut [0; 4])), Cow::Borrowed(_)) {
            json.push(ch);
        } else {
            let _ = write!(json, "\\u{:04x}", u32::from(ch));
        }
    }
    json
}

/// Returns a hint for tracing a change, shown only on a terminal. Scripts get the trace ID from the JSON.
fn follow(output: &Output) -> String {
    let trace = output.trace.filter(|_| io::stdout().is_terminal() && !output.human.is_empty());
    trace.map_or_else(String::new, |trace| {
        Style::of_terminal().dim(format!("To see the steps, run: postroad trace {trace}"))
    })
}

/// Prints an error in the command line, or the requested help.
pub fn print_usage_error(error: &clap::Error, json: bool) -> ExitCode {
    if let Some(failure) = std::error::Error::source(error).and_then(|source| source.downcast_ref::<Failure>()) {
        return print(&Err(failure.clone()), json);
    }
    if !error.use_stderr() {
        // A closed pipe is not an error.
        let _ = error.print();
        return ExitCode::SUCCESS;
    }
    let text = error.to_string();
    if !json {
        // The error quotes arguments, which may be file names that a shell has expanded.
        let _ = line(io::stderr(), &plain_text(&text));
        return Kind::Usage.exit_status().into();
    }
    let first = text.lines().next().unwrap_or_default();
    let failure = Failure::usage(first.strip_prefix("error: ").unwrap_or(first)).hint("postroad --help");
    print(&Err(failure), true)
}

fn line(mut stream: impl Write, text: &str) -> io::Result<()> {
    if text.is_empty() {
        return Ok(());
    }
    let end = if text.ends_with('\n') { "" } else { "\n" };
    stream.write_all(format!("{text}{end}").as_bytes())?;
    stream.flush()
}

#[cfg(test)]
mod tests {
    use postroad_core::trace::TraceId;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_envelope_is_stable() {
        let output = Output::new(json!({ "links": 41 }), "41 links").warn(["one relay only".to_owned()]);
        let expected = json!({ "version": 1, "data": { "links": 41 }, "warnings": ["one relay only"] });
        assert_eq!(output.envelope(), expected);
        let traced = Output { trace: Some(TraceId::unsampled(1)), ..output };
        assert_eq!(traced.envelope()["trace"], TraceId::unsampled(1).to_string());
    }

    #[test]
    fn colours_are_applied_only_when_enabled() {
        assert_eq!(Style { colour: false }.bad("down"), "down");
        assert_eq!(Style { colour: true }.bad("down"), "\x1b[31mdown\x1b[0m");
    }
}
