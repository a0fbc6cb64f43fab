//! The result of a command: text for people or JSON for scripts, and the exit status.

use std::{
    fmt::Display,
    io::{self, IsTerminal, Write},
    process::ExitCode,
};

pub use postroad_api::Output;
use postroad_cluster::refusal::Kind;

use super::errors::Failure;

/// How to write for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// With colours.
    pub colour: bool,
}

impl Style {
    /// The style of standard output: colours on a terminal, unless `NO_COLOR` is set to anything.
    pub fn of_terminal() -> Self {
        let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { colour: io::stdout().is_terminal() && !refused }
    }

    pub fn heading(self, text: impl Display) -> String {
        self.paint("1", text)
    }

    /// Good states.
    pub fn good(self, text: impl Display) -> String {
        self.paint("32", text)
    }

    /// What needs attention.
    pub fn warning(self, text: impl Display) -> String {
        self.paint("33", text)
    }

    /// Errors.
    pub fn bad(self, text: impl Display) -> String {
        self.paint("31", text)
    }

    /// Less important text.
    pub fn dim(self, text: impl Display) -> String {
        self.paint("2", text)
    }

    fn paint(self, code: &str, text: impl Display) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_string() }
    }
}

/// Prints the result of a command. JSON always goes to standard output, so that a script reads one stream; failures and
/// warnings for people go to standard error.
pub fn print(result: &Result<Output, Failure>, json: bool) -> ExitCode {
    let exit = match result {
        Ok(output) => output.exit,
        Err(failure) => Some(failure.kind),
    };
    let exit = ExitCode::from(exit.map_or(0, Kind::exit_status));
    let written = match result {
        Ok(output) if json => line(io::stdout(), &output.envelope().to_string()),
        Err(failure) if json => line(io::stdout(), &failure.envelope().to_string()),
        Ok(output) => output
            .warnings
            .iter()
            .try_for_each(|warning| line(io::stderr(), &format!("warning: {warning}")))
            .and_then(|()| line(io::stdout(), &output.human))
            .and_then(|()| line(io::stdout(), &follow(output))),
        Err(failure) => line(io::stderr(), &failure.to_string()),
    };
    match written {
        // The reader has closed the pipe, as `head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => exit,
        Err(error) => {
            // If standard error is closed too, there is nowhere to report it.
            let _ = line(io::stderr(), &format!("could not write the answer: {error}"));
            Kind::Failed.exit_status().into()
        }
        Ok(()) => exit,
    }
}

/// How to follow a change, for people at a terminal; scripts find the trace in the JSON.
fn follow(output: &Output) -> String {
    let trace = output.trace.filter(|_| io::stdout().is_terminal() && !output.human.is_empty());
    trace.map_or_else(String::new, |trace| Style::of_terminal().dim(format!("See its steps: postroad trace {trace}")))
}

/// Prints an error in the command line, or the requested help.
pub fn print_usage_error(error: &clap::Error, json: bool) -> ExitCode {
    if let Some(failure) = std::error::Error::source(error).and_then(|source| source.downcast_ref::<Failure>()) {
        return print(&Err(failure.clone()), json);
    }
    if !json || !error.use_stderr() {
        // Clap chooses the stream of each; a closed pipe is no error.
        let _ = error.print();
        return if error.use_stderr() { Kind::Usage.exit_status().into() } else { ExitCode::SUCCESS };
    }
    let text = error.to_string();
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
    fn colours_are_for_terminals() {
        assert_eq!(Style { colour: false }.bad("down"), "down");
        assert_eq!(Style { colour: true }.bad("down"), "\x1b[31mdown\x1b[0m");
    }
}
