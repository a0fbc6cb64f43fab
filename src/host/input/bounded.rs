//! Reads a file, a device or a pipe, with limits on size and time.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind, Read as _},
    os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _},
    path::Path,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

use crate::output::format;

/// How long to wait for a named pipe to get a writer, which may have been started at the same time as this process.
const WRITER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a pipe's writer may take to finish. It may be a password manager that prompts its user first.
const PIPE_TIMEOUT: Duration = Duration::from_mins(2);

/// Reads an entire file, which may be a pipe such as `<(command)`.
///
/// # Errors
/// Returns [`ErrorKind::FileTooLarge`] as soon as the file exceeds `bytes_max`, [`ErrorKind::TimedOut`] for a pipe that
/// nobody writes to, or an I/O error.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    // Without `O_NONBLOCK`, opening a named pipe blocks until it has a writer.
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?;
    let found = file.metadata()?;
    if found.is_dir() {
        return Err(io::Error::new(ErrorKind::IsADirectory, "it is a directory, not a file"));
    }
    let too_large = || {
        io::Error::new(ErrorKind::FileTooLarge, format!("it exceeds the size limit of {}", format::bytes(bytes_max)))
    };
    if found.is_file() && found.len() > bytes_max {
        return Err(too_large());
    }
    let start = Instant::now();
    let is_silent = found.file_type().is_fifo() && !is_readable_by(&file, start + WRITER_TIMEOUT)?;
    let mut bytes = Vec::new();
    let mut limited = (&file).take(bytes_max.saturating_add(1));
    let mut has_writer = false;
    loop {
        match limited.read_to_end(&mut bytes) {
            Ok(_) if bytes.len() as u64 > bytes_max => return Err(too_large()),
            Ok(_) if is_silent && !has_writer && bytes.is_empty() => {
                return Err(io::Error::new(ErrorKind::TimedOut, "it is a pipe with no writer"));
            }
            Ok(_) => return Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => has_writer = true,
            Err(error) => return Err(error),
        }
        if !is_readable_by(&file, start + PIPE_TIMEOUT)? {
            let why = format!(
                "it is a pipe or device that did not reach end of file within {}",
                format::duration(PIPE_TIMEOUT)
            );
            return Err(io::Error::new(ErrorKind::TimedOut, why));
        }
    }
}

/// Waits until the file is readable or at EOF. Returns `false` if the deadline passes first.
fn is_readable_by(file: &File, deadline: Instant) -> io::Result<bool> {
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&left)) {
            Err(Errno::INTR) => {}
            ready => return Ok(ready? > 0),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _, os::fd::AsRawFd as _, thread};

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn rejects_oversized_input_directories_and_pipes_without_a_writer() {
        let folder = tempfile::tempdir().unwrap();
        let [full, large, pipe] = ["full", "large", "pipe"].map(|name| folder.path().join(name));
        fs::write(&full, [7; 1_024]).unwrap();
        assert_eq!(read_bytes(&full, 1_024).unwrap(), [7; 1_024]);
        File::create(&large).unwrap().set_len(100_000_000).unwrap();
        mkfifoat(CWD, &pipe, Mode::RUSR | Mode::WUSR).unwrap();
        for (path, expected) in [
            (large.as_path(), "it exceeds the size limit of 1 KiB"),
            (Path::new("/dev/zero"), "it exceeds the size limit of 1 KiB"),
            (folder.path(), "it is a directory, not a file"),
            (pipe.as_path(), "it is a pipe with no writer"),
        ] {
            assert_eq!(read_bytes(path, 1_024).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn reads_pipe_to_eof_even_with_a_slow_writer() {
        for (pause, parts) in [(Duration::ZERO, &[][..]), (WRITER_TIMEOUT * 3 / 2, &["four ", "words"])] {
            let (reader, mut writer) = io::pipe().unwrap();
            let writing = thread::spawn(move || {
                thread::sleep(pause);
                for part in parts {
                    writer.write_all(part.as_bytes()).unwrap();
                }
            });
            let path = Path::new("/proc/self/fd").join(reader.as_raw_fd().to_string());
            assert_eq!(read_bytes(&path, 1_024).unwrap(), parts.concat().as_bytes());
            writing.join().unwrap();
        }
    }
}
