//! A command that the console runs for an operator. It asks the browser where it would ask at a terminal.

use std::{
    env,
    io::{self, Write as _},
    os::unix::process::parent_id,
};

use postroad_admin::console::operate::dialogue::{Introduction, Question, VARIABLE};
use postroad_client::ssh::sudo;
use postroad_host::output::errors::Failure;
use rustix::process::{Signal, set_parent_process_death_signal};

pub(super) fn is_run_by_console() -> bool {
    env::var(VARIABLE).is_ok_and(|console| console == parent_id().to_string())
}

/// Reads what the console says first.
pub(super) fn begin() -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::failed("NO_RUNTIME", format!("{VARIABLE} is set, but no console runs this command: {error}"))
            .hint(format!("Unset {VARIABLE}"))
    };
    // A command that follows a quiet log would otherwise never notice that the console has ended.
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(|error| failed(error.into()))?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(failed)?;
    // The parser's message could quote a password.
    let introduction: Introduction =
        serde_json::from_str(&line).map_err(|_| failed(io::ErrorKind::InvalidData.into()))?;
    sudo::inherit_passwords(introduction.sudo_passwords);
    Ok(())
}

/// Has the browser show a question. The answer is the next line of the input.
pub(super) fn ask(text: &str, word: &str) -> io::Result<()> {
    io::stderr().write_all(Question { text: text.to_owned(), word: word.to_owned() }.line().as_bytes())
}
