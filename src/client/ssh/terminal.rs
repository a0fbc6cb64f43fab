//! The operator's terminal, on which a login asks for secrets.
//!
//! Like ssh, this uses `/dev/tty`, because a command's standard input may carry data.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    process::{Command, Stdio},
};

/// Shows its argument, and prints the line that is typed. The traps restore the terminal also after Ctrl-C, which ends
/// this process without running its destructors. `printf` is part of the shell, so no command line has the secret.
const READ_HIDDEN: &str = "before=$(stty -g) || exit; trap 'stty \"$before\"; echo >&2' EXIT; \
                           trap 'exit 1' HUP INT QUIT TERM; stty -echo icanon icrnl isig || exit; \
                           printf %s \"$1\" >&2; IFS= read -r line && printf %s \"$line\"";

/// The terminal, if somebody would see a question there.
pub(super) fn open() -> Option<File> {
    if !io::stderr().is_terminal() {
        return None;
    }
    File::open("/dev/tty").ok()
}

/// Asks for a line without showing it. There is none without a terminal, or if the answer is empty.
pub(super) fn read_hidden(prompt: &str) -> Option<Vec<u8>> {
    let mut shell = Command::new("sh");
    shell.args(["-c", READ_HIDDEN, "sh", prompt]).stdin(open()?).stderr(Stdio::inherit());
    let output = shell.output().ok()?;
    if !output.status.success() || output.stdout.is_empty() {
        return None;
    }
    Some(output.stdout)
}

/// Whether some program is asking for a secret: the terminal reads whole lines, and does not show them.
pub(crate) fn is_reading_hidden() -> bool {
    let Some(terminal) = open() else { return false };
    let Ok(output) = Command::new("stty").arg("-a").stdin(terminal).output() else { return false };
    let modes = String::from_utf8_lossy(&output.stdout);
    let has = |mode: &str| modes.split_whitespace().any(|word| word == mode);
    has("icanon") && has("-echo")
}
