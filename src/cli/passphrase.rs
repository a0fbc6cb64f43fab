//! Reads a passphrase from a file, or from the terminal with echo disabled.

use std::{
    io::{self, BufRead, IsTerminal, Read, Write},
    path::Path,
};

use postroad_cluster::limits::AUTHORITY_FILE_BYTES_MAX;
use postroad_host::{input, output::errors::Failure};
use postroad_trust::{Authority, TrustError};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

/// The maximum length of a passphrase. A longer file was probably passed by mistake.
const BYTES_MAX: usize = 1_024;

const PROMPT: &str = "Authority passphrase: ";

/// Reads a new passphrase. On a terminal it prompts twice, because a typo might go unnoticed for years.
///
/// # Errors
/// Fails if the passphrase is empty, the two entries differ, or there is no file and no terminal.
pub(super) fn choose(file: Option<&Path>) -> Result<String, Failure> {
    choose_for(PROMPT, file)
}

/// Like [`choose`], with a custom prompt.
pub(super) fn choose_for(prompt: &str, file: Option<&Path>) -> Result<String, Failure> {
    let passphrase = read_for(prompt, file)?;
    if passphrase.is_empty() {
        return Err(empty());
    }
    if file.is_none() && read_from_terminal("Repeat the passphrase: ")? != passphrase {
        return Err(Failure::refused("PASSPHRASE_DIFFERS", "the passphrases do not match; nothing was changed"));
    }
    Ok(passphrase)
}

/// Reads and decrypts an authority file.
pub(super) fn open_authority_file(path: &Path, passphrase_file: Option<&Path>) -> Result<Authority, Failure> {
    let sealed = input::read_bytes(path, AUTHORITY_FILE_BYTES_MAX as u64).map_err(|error| {
        Failure::failed("AUTHORITY_UNREADABLE", format!("could not read the authority {}: {error}", path.display()))
    })?;
    open_authority(&sealed, passphrase_file)
}

/// Decrypts an authority with the passphrase from `file`, or from the terminal.
///
/// # Errors
/// Fails if the passphrase is unreadable or wrong, or if the content is not an authority.
fn open_authority(sealed: &[u8], file: Option<&Path>) -> Result<Authority, Failure> {
    // The file may have been re-encoded by an editor on its way back from storage.
    let text = input::decode(sealed);
    let sealed = text.as_ref().map_or(sealed, String::as_bytes);
    let passphrase = read_for(PROMPT, file)?;
    let opened = match Authority::unseal(sealed, &passphrase) {
        // Earlier releases treated a file's byte order mark as part of the passphrase.
        Err(TrustError::AuthorityPassphrase) => Authority::unseal(sealed, &format!("\u{feff}{passphrase}")),
        opened => opened,
    };
    opened.map_err(|error| match error {
        TrustError::AuthorityPassphrase if passphrase.is_empty() => empty(),
        error => Failure::refused(error.code(), error.to_string()),
    })
}

fn empty() -> Failure {
    Failure::refused("PASSPHRASE_EMPTY", "the passphrase is empty; nothing was changed")
        .hint("The passphrase protects the entire cluster. Use several random words")
}

/// Reads an existing passphrase from `file`, or from the terminal.
pub(super) fn read_for(prompt: &str, file: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = file else { return read_from_terminal(prompt) };
    let unreadable = |what: String| {
        Failure::failed("PASSPHRASE_UNREADABLE", format!("could not read passphrase file {}: {what}", path.display()))
    };
    match input::read_secret(path) {
        Ok(text) if text.len() > BYTES_MAX => Err(unreadable(format!("it exceeds the limit of {BYTES_MAX} bytes"))),
        read => read.map_err(|error| unreadable(error.to_string())),
    }
}

/// Returns whether a user can be prompted, either on a terminal or in the console.
pub(super) fn is_interactive() -> bool {
    super::from_console::is_run_by_console() || (io::stdin().is_terminal() && io::stderr().is_terminal())
}

fn read_from_terminal(prompt: &str) -> Result<String, Failure> {
    let failed =
        |error: io::Error| Failure::failed("NO_TERMINAL", format!("could not prompt on the terminal: {error}"));
    if !is_interactive() {
        return Err(Failure::usage("cannot prompt for the passphrase without a terminal").hint(
            "Use --passphrase-file FILE. For the authority's passphrase in a restore, use --authority-passphrase-file",
        ));
    }
    let terminal = io::stdin();
    let before = tcgetattr(&terminal).map_err(|error| failed(error.into()))?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    write!(io::stderr(), "{prompt}").and_then(|()| io::stderr().flush()).map_err(failed)?;
    tcsetattr(&terminal, OptionalActions::Flush, &hidden).map_err(|error| failed(error.into()))?;
    let mut line = String::new();
    let read = terminal.lock().take(BYTES_MAX as u64).read_line(&mut line);
    // Restore the terminal before checking for a read error.
    let restored = tcsetattr(&terminal, OptionalActions::Flush, &before);
    // The user's newline was not echoed either.
    let _ = writeln!(io::stderr());
    read.map_err(failed)?;
    restored.map_err(|error| failed(error.into()))?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use postroad_host::{output::format::now, system::entropy::SystemEntropy};

    use super::*;

    #[test]
    fn passphrase_file_strips_trailing_newline_and_must_not_be_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passphrase");
        std::fs::write(&path, "four random words \n").unwrap();
        assert_eq!(choose(Some(&path)).unwrap(), "four random words ");
        std::fs::write(&path, "\n").unwrap();
        assert_eq!(choose(Some(&path)).unwrap_err().code, "PASSPHRASE_EMPTY");
        std::fs::write(&path, "x".repeat(2_000)).unwrap();
        assert_eq!(choose(Some(&path)).unwrap_err().code, "PASSPHRASE_UNREADABLE");
        std::fs::write(&path, "\u{feff}four random words\r\n").unwrap();
        assert_eq!(choose(Some(&path)).unwrap(), "four random words");
    }

    #[test]
    fn authority_passphrase_ignores_byte_order_mark() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("passphrase");
        let authority = Authority::create(&"harbour".parse().unwrap(), &SystemEntropy, now()).unwrap();
        let open = |sealed_with: &str, given: &str| {
            let sealed = String::from_utf8(authority.seal(sealed_with, NonZeroU32::MIN, &SystemEntropy)).unwrap();
            std::fs::write(&path, given).unwrap();
            let edited = format!("\u{feff}{}", sealed.replace('\n', "\r\n"));
            let opened = open_authority(edited.as_bytes(), Some(&path));
            opened.map(|opened| opened.fingerprint()).map_err(|failure| failure.code.into_owned())
        };
        for sealed_with in ["words", "\u{feff}words"] {
            for given in ["words\n", "\u{feff}words\r\n"] {
                assert_eq!(open(sealed_with, given), Ok(authority.fingerprint()), "{sealed_with:?}, {given:?}");
            }
            assert_eq!(open(sealed_with, "Words").unwrap_err(), "AUTHORITY_PASSPHRASE");
            assert_eq!(open(sealed_with, "\n").unwrap_err(), "PASSPHRASE_EMPTY");
        }
        assert_eq!(open("\u{feff}", "\u{feff}\r\n"), Ok(authority.fingerprint()));
    }
}
