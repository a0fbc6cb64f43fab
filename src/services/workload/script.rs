//! Explains why an existing script could not be executed. The operating system's errors are misleading: it reports a
//! missing file if the interpreter is missing, and an invalid format if there is no `#!`.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use rustix::io::Errno;

/// The reason why an existing script cannot be executed. The keeper sends it to the node as text, and the two may be
/// from different releases, so only this type formats and recognizes that text.
pub(super) struct BadScript(String);

impl BadScript {
    const FILE_EXISTS: &str = "the file exists, but";

    fn into_error(self) -> io::Error {
        io::Error::other(format!("{} {}", Self::FILE_EXISTS, self.0))
    }

    pub(super) fn matches_message(error: &str) -> bool {
        error.starts_with(Self::FILE_EXISTS)
    }
}

/// How many bytes of a script the kernel reads.
const START_BYTES_MAX: u64 = 256;

/// Diagnoses the failure from the start of the program's file, or returns the original error.
pub(super) fn explain(program: &Path, error: io::Error) -> io::Error {
    if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::NOEXEC))
        && let Some(start) = read_start(program)
        && let Some(cause) = cause(&start)
    {
        return BadScript(cause).into_error();
    }
    error
}

/// Returns the interpreter in a script's `#!` line, if it does not exist. With the script's `PATH`, this also checks an
/// interpreter that `env` looks up.
pub(super) fn missing_interpreter(program: &Path, search_path: Option<&str>) -> Option<String> {
    let is_absent = |path: &Path| path.is_absolute() && matches!(path.try_exists(), Ok(false));
    let line = shebang_line(&read_start(program)?)?;
    let interpreter = interpreter(&line)?;
    if is_absent(Path::new(interpreter)) {
        return Some(interpreter.escape_debug().to_string());
    }
    let name = program_of_env(&line)?;
    let is_missing = search_path?.split(':').all(|directory| is_absent(&Path::new(directory).join(name)));
    is_missing.then(|| name.to_owned())
}

/// Returns the name in `/usr/bin/env NAME` or `/usr/bin/env -S NAME ARGUMENTS`. Other options, variables and quotes can
/// change what `env` runs, so a line that starts with one of them has no known name.
fn program_of_env(line: &str) -> Option<&str> {
    let mut words = line.split_ascii_whitespace();
    if !words.next()?.ends_with("/env") {
        return None;
    }
    let name = words.find(|word| *word != "-S")?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte));
    (is_plain && !name.starts_with('-')).then_some(name)
}

fn read_start(program: &Path) -> Option<Vec<u8>> {
    // Opening a FIFO would block.
    if !program.is_file() {
        return None;
    }
    let mut start = Vec::new();
    File::open(program).ok()?.take(START_BYTES_MAX).read_to_end(&mut start).ok()?;
    Some(start)
}

/// Returns the text after `#!` in the first line.
fn shebang_line(start: &[u8]) -> Option<String> {
    let line = start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    Some(String::from_utf8_lossy(line).into_owned())
}

fn interpreter(line: &str) -> Option<&str> {
    line.split([' ', '\t']).find(|word| !word.is_empty())
}

fn cause(start: &[u8]) -> Option<String> {
    let marked: [&[u8]; 3] = [b"\xef\xbb\xbf#!", b"\xff\xfe#\0!\0", b"\xfe\xff\0#\0!"];
    if marked.iter().any(|mark| start.starts_with(mark)) {
        return Some("it has a byte order mark before #!".to_owned());
    }
    let line = shebang_line(start)?;
    if line.ends_with('\r') {
        return Some("it has Windows line endings (CRLF)".to_owned());
    }
    let interpreter = interpreter(&line)?;
    let is_missing = !Path::new("/").join(interpreter).exists();
    is_missing.then(|| format!("its interpreter {} is missing", interpreter.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_script_error_keeps_its_released_wording_and_is_recognised() {
        let error = BadScript("it is empty".to_owned()).into_error().to_string();
        assert_eq!(error, "the file exists, but it is empty");
        assert!(BadScript::matches_message(&error));
        assert!(!BadScript::matches_message("No such file or directory"));
    }
}
