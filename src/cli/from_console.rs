//! Support for commands that the console runs on an operator's behalf. Prompts go to the browser instead of a terminal.

use std::{
    env,
    io::{self, Write as _},
    os::unix::process::parent_id,
    sync::OnceLock,
};

use postroad_admin::console::operate::dialogue::{Introduction, Question, VARIABLE};
use postroad_client::ssh::sudo;
use postroad_host::output::errors::Failure;
use rustix::process::{Signal, set_parent_process_death_signal};

static EXPECTED_VERSION: OnceLock<u64> = OnceLock::new();

/// The version of the subject that the operator saw in the form, if a form started this command.
pub(super) fn expected_version() -> Option<u64> {
    EXPECTED_VERSION.get().copied()
}

pub(super) fn is_run_by_console() -> bool {
    env::var(VARIABLE).is_ok_and(|console| console == parent_id().to_string())
}

/// Reads the introduction that the console sends on stdin.
pub(super) fn read_introduction() -> Result<(), Failure> {
    let failed = |error: io::Error| {
        Failure::failed(
            "NO_RUNTIME",
            format!("{VARIABLE} is set, but this command was not started by a console: {error}"),
        )
        .hint(format!("Unset {VARIABLE}"))
    };
    // Without this signal, a command that follows an idle log would never notice that the console has exited.
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(|error| failed(error.into()))?;
    let mut line = String::new();
    io::stdin().read_line(&mut line).map_err(failed)?;
    // Discard the parse error, because it could quote a password.
    let introduction: Introduction =
        serde_json::from_str(&line).map_err(|_| failed(io::ErrorKind::InvalidData.into()))?;
    sudo::inherit_passwords(introduction.sudo_passwords);
    if let Some(version) = introduction.expected_version {
        EXPECTED_VERSION.get_or_init(|| version);
    }
    Ok(())
}

/// Shows a prompt in the browser. The reply arrives as the next line on stdin.
pub(super) fn prompt(text: &str, word: &str) -> io::Result<()> {
    io::stderr().write_all(Question { text: text.to_owned(), word: word.to_owned() }.line().as_bytes())
}
