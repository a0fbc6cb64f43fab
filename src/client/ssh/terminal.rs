//! Prompts for secrets on the operator's terminal during a login.
//!
//! Like ssh, this uses `/dev/tty`, because a command's standard input may carry data.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    process::{Command, Stdio},
};

/// A script that prompts with its argument and prints the line that was typed. The traps restore the terminal even
/// after Ctrl-C, which kills this process without running destructors. `printf` is a shell builtin, so the secret never
/// appears on a command line.
const READ_HIDDEN: &str = "before=$(stty -g) || exit; trap 'stty \"$before\"; echo >&2' EXIT; \
                           trap 'exit 1' HUP INT QUIT TERM; stty -echo icanon icrnl isig || exit; \
                           printf %s \"$1\" >&2; IFS= read -r line && printf %s \"$line\"";

/// Opens the terminal, if someone would see a prompt there.
pub(super) fn open() -> Option<File> {
    if !io::stderr().is_terminal() {
        return None;
    }
    File::open("/dev/tty").ok()
}

/// Prompts for a line with echo disabled. Returns `None` if there is no terminal or the line is empty.
pub(super) fn read_hidden(prompt: &str) -> Option<Vec<u8>> {
    let mut shell = Command::new("sh");
    shell.args(["-c", READ_HIDDEN, "sh", prompt]).stdin(open()?).stderr(Stdio::inherit());
    let output = shell.output().ok()?;
    if !output.status.success() || output.stdout.is_empty() {
        return None;
    }
    Some(output.stdout)
}

/// Whether some program is prompting for a secret, judging by the terminal being in line mode with echo disabled.
pub(crate) fn is_reading_hidden() -> bool {
    let Some(terminal) = open() else { return false };
    let Ok(output) = Command::new("stty").arg("-a").stdin(terminal).output() else { return false };
    let modes = String::from_utf8_lossy(&output.stdout);
    let has = |mode: &str| modes.split_whitespace().any(|word| word == mode);
    has("icanon") && has("-echo")
}
