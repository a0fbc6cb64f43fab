//! Writes a replica's standard output and standard error to a rotating log file that cannot fill the disk, and reads it
//! back.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, PipeReader, Read, Seek, SeekFrom, Write},
    mem,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, channel},
    thread,
};

use postroad_actors::ports::replica::{OutputFuture, OutputPart, OutputPlace, TimedOutput, TimedOutputFuture};
use postroad_core::time::WallTime;
use postroad_host::output::format::now;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

use super::output_times::{self, Times, identity};
pub use crate::deprecated::in_workload_output_log::*;

/// The size at which the file is rotated. Together with the previous file, this holds a few hundred thousand lines.
/// That is enough to see what led to a crash, and a hundred workloads still fit on any disk.
const FILE_BYTES_MAX: u64 = 8 << 20;

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// How often to retry writing the lost-output marker while the replica writes nothing.
const MARK_RETRY_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The open log file, and its timestamp file if that could be created.
pub(super) struct Current {
    file: File,
    times: Option<Times>,
}

impl Current {
    fn open(path: &Path) -> io::Result<Self> {
        let file = open(path)?;
        Ok(Self { times: Times::create(path, identity(&file.metadata()?)).ok(), file })
    }
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// Appends to the file, and returns how many bytes were written. A full file is rotated first.
pub(super) fn append(text: &[u8], time: WallTime, path: &Path, current: &mut Option<Current>) -> io::Result<usize> {
    let mut open = current.take().map_or_else(|| Current::open(path), Ok)?;
    let length = open.file.metadata()?.len() + text.len() as u64;
    if length.max(open.times.as_ref().map_or(0, Times::bytes)) > FILE_BYTES_MAX {
        fs::rename(path, older(path))?;
        // Ignore errors, because lines without timestamps are still worth keeping.
        let _ = fs::rename(output_times::path(path), output_times::path(&older(path)));
        open = Current::open(path)?;
    }
    let length = open.file.write(text)?;
    let end = open.file.stream_position()?;
    if open.times.as_ref().is_some_and(|times| times.record(end.saturating_sub(length as u64)..end, time).is_ok()) {
        // On failure, both files are reopened for the next write.
        *current = Some(open);
    }
    Ok(length)
}

/// Writes output to disk. The replica keeps running if a write fails, so that output is lost and a marker line records
/// the gap.
pub(super) struct Log<A> {
    append: A,
    /// The timestamp of the output that is being written.
    time: WallTime,
    is_line_open: bool,
    /// The number of lost bytes that no marker has reported yet.
    lost: usize,
    /// The remainder of a partly written marker.
    mark: Vec<u8>,
}

impl<A: FnMut(&[u8], WallTime) -> io::Result<usize>> Log<A> {
    pub(super) const fn new(append: A) -> Self {
        Self { append, time: WallTime(0), is_line_open: false, lost: 0, mark: Vec::new() }
    }

    /// Writes as much as possible, and returns the unwritten remainder.
    fn put<'a>(&mut self, mut text: &'a [u8]) -> &'a [u8] {
        while !text.is_empty()
            && let Ok(length @ 1..) = (self.append)(text, self.time)
        {
            self.is_line_open = text[length - 1] != b'\n';
            text = &text[length..];
        }
        text
    }

    /// Writes any pending marker, and returns whether every gap is now marked.
    fn mark_gap(&mut self) -> bool {
        let begun = mem::take(&mut self.mark);
        self.mark = self.put(&begun).to_vec();
        if self.mark.is_empty() && self.lost > 0 {
            let start = if self.is_line_open { "\n" } else { "" };
            let lost = self.lost;
            let mark = format!("{start}postroad: {lost} bytes of output were lost here: the disk was full or failed\n");
            let rest = self.put(mark.as_bytes());
            if rest.len() < mark.len() {
                self.mark = rest.to_vec();
                self.lost = 0;
            }
        }
        self.mark.is_empty() && self.lost == 0
    }

    pub(super) fn write(&mut self, text: &[u8]) {
        self.write_at(now(), text);
    }

    pub(super) fn write_at(&mut self, time: WallTime, text: &[u8]) {
        self.time = time;
        let rest = if self.mark_gap() { self.put(text) } else { text };
        self.lost += rest.len();
    }
}

/// Copies the output to the file until all writers have closed the pipe, and then notifies the returned receiver. This
/// runs on its own thread, so a hung disk can block the replica's output but never its keeper.
pub(super) fn write_to(path: &Path, mut output: PipeReader) -> io::Result<Receiver<()>> {
    let path = path.to_owned();
    let (ended, end) = channel();
    thread::Builder::new().name("output".to_owned()).spawn(move || {
        let mut file = None;
        let mut buffer = [0; 16 << 10];
        let mut log = Log::new(|text: &[u8], time| append(text, time, &path, &mut file));
        while let Ok(length @ 1..) = output.read(&mut buffer) {
            log.write(&buffer[..length]);
            while !log.mark_gap() {
                let polled = poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&MARK_RETRY_INTERVAL));
                if !matches!(polled, Ok(0) | Err(Errno::INTR)) {
                    break;
                }
            }
        }
        // End the last line, because readers wait for a newline and the next replica's output would otherwise continue
        // it.
        if log.mark_gap() && log.is_line_open {
            log.put(b"\n");
        }
        let _ = ended.send(());
    })?;
    Ok(end)
}

/// The size of one read. It holds a few thousand lines, and fits in one page that is sent to another node.
const PART_BYTES_MAX: u64 = 256 << 10;

/// Reads one part of the output, with a timestamp for each line. An incomplete last line is left for a later read.
#[doc(hidden)]
pub fn read_timed(path: &Path, place: &OutputPlace) -> io::Result<TimedOutput> {
    let (name, mut file, before) = match place {
        OutputPlace::Before(earlier) => {
            find(path, earlier).ok_or_else(|| io::Error::other("the older output has been rotated away"))?
        }
        OutputPlace::Newest | OutputPlace::After(_) => (path.to_owned(), File::open(path)?, u64::MAX),
    };
    let metadata = file.metadata()?;
    let length = metadata.len().min(before);
    let (start, may_be_within_line) = match *place {
        // If the file is shorter than the position, it was rotated, so start from the beginning.
        OutputPlace::After(after) => (if after > length { 0 } else { after }, false),
        _ => (length.saturating_sub(PART_BYTES_MAX), length > PART_BYTES_MAX),
    };
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(PART_BYTES_MAX.min(length - start)).read_to_end(&mut bytes)?;
    // A full part may not contain any newline.
    let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
        _ if matches!(place, OutputPlace::Before(_)) => bytes.len(),
        Some(at) => at + 1,
        None if bytes.len() as u64 == PART_BYTES_MAX => bytes.len(),
        None => 0,
    };
    // Leave a partial first line to the earlier part, which has its start, unless that line fills this entire part.
    let line_end = bytes.iter().position(|byte| *byte == b'\n').filter(|at| may_be_within_line && at + 1 < end);
    let first = line_end.map_or(0, |at| at + 1);
    let mut lines = Vec::new();
    let mut starts = Vec::new();
    let mut position = start + first as u64;
    let earlier = match position {
        0 if name == path => {
            fs::metadata(older(path)).ok().map(|metadata| format!("{}-{}", identity(&metadata), metadata.len()))
        }
        0 => None,
        _ => Some(format!("{}-{position}", identity(&metadata))),
    };
    for line in bytes[first..end].split_inclusive(|byte| *byte == b'\n') {
        lines.push(String::from_utf8_lossy(line).lines().next().unwrap_or_default().to_owned());
        starts.push(position);
        position += line.len() as u64;
    }
    let times = Times::open(&name, identity(&metadata))
        .map_or_else(|| vec![None; lines.len()], |times| times.times_at(&starts));
    Ok(TimedOutput { part: OutputPart { position, lines }, times, earlier })
}

/// Resolves the `earlier` cursor of a part to a file and a position. The file may have been rotated since.
fn find(path: &Path, earlier: &str) -> Option<(PathBuf, File, u64)> {
    let (requested, position) = earlier.split_once('-')?;
    let requested: u64 = requested.parse().ok()?;
    let position: u64 = position.parse().ok()?;
    [path.to_owned(), older(path)].into_iter().find_map(|name| {
        let file = File::open(&name).ok()?;
        (identity(&file.metadata().ok()?) == requested).then_some((name, file, position))
    })
}

/// Runs [`read`] on a blocking thread. Returns `None` if the file does not exist.
pub(super) fn read_soon(path: PathBuf, after: Option<u64>) -> OutputFuture {
    let reading = read_timed_soon(path, after.map_or(OutputPlace::Newest, OutputPlace::After));
    Box::pin(async move { Ok(reading.await?.map(|timed| timed.part)) })
}

pub(super) fn read_timed_soon(path: PathBuf, place: OutputPlace) -> TimedOutputFuture {
    Box::pin(async move {
        match tokio::task::spawn_blocking(move || read_timed(&path, &place)).await.map_err(|error| error.to_string())? {
            Ok(part) => Ok(Some(part)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        time::{Duration, Instant},
    };

    use super::*;

    #[test]
    fn rotation_keeps_the_newest_output_in_two_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.log");
        let (reader, mut writer) = io::pipe().unwrap();
        let end = write_to(&path, reader).unwrap();
        let line = [b'x'; 1 << 10];
        for _ in 0..3 * FILE_BYTES_MAX / line.len() as u64 {
            writer.write_all(&line).unwrap();
        }
        writer.write_all(b"last words").unwrap();
        drop(writer);
        end.recv_timeout(Duration::from_mins(1)).unwrap();
        assert!(fs::read(&path).unwrap().ends_with(b"last words\n"));
        let lengths: Vec<u64> =
            fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len()).collect();
        assert_eq!(lengths.len(), 4, "each file has its own timestamps");
        assert!(lengths.iter().all(|length| (1..=FILE_BYTES_MAX).contains(length)), "{lengths:?}");
    }

    #[test]
    fn reads_both_log_files_backwards_with_recorded_timestamps() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.log");
        let mut current = None;
        // Write every seventh line without a timestamp, as a keeper from an earlier release would.
        let line = |number: u64| (format!("{number:0999}"), (!number.is_multiple_of(7)).then_some(WallTime(number)));
        let written: Vec<_> = (0..3 * FILE_BYTES_MAX / 2_000).map(line).collect();
        for (text, time) in &written {
            let text = format!("{text}\n");
            match time {
                Some(time) => append(text.as_bytes(), *time, &path, &mut current).map(drop).unwrap(),
                None => open(&path).unwrap().write_all(text.as_bytes()).unwrap(),
            }
        }
        let mut found = Vec::new();
        let mut place = Some(OutputPlace::Newest);
        while let Some(timed) = place.map(|place| read_timed(&path, &place).unwrap()) {
            found.extend(timed.part.lines.into_iter().zip(timed.times).rev());
            place = timed.earlier.map(OutputPlace::Before);
        }
        assert!(older(&path).exists() && found.iter().rev().eq(&written), "{} of {}", found.len(), written.len());
        assert!(read_timed(&path, &OutputPlace::Before("../web.log-1".to_owned())).is_err());

        // An earlier release rotates the log file but not its timestamp file.
        fs::rename(&path, older(&path)).unwrap();
        open(&path).unwrap().write_all(format!("{}\n{}\n", "x".repeat(1_500), "y").as_bytes()).unwrap();
        assert_eq!(read_timed(&path, &OutputPlace::Newest).unwrap().times, [None, None]);
        append(b"new\n", WallTime(9), &path, &mut None).unwrap();
        assert_eq!(read_timed(&path, &OutputPlace::Newest).unwrap().times, [None, None, Some(WallTime(9))]);
    }

    #[test]
    fn reports_bytes_lost_to_a_full_disk_in_one_line() {
        let capacity = Cell::new(6_usize);
        let mut disk = Vec::new();
        let mut log = Log::new(|text: &[u8], _| {
            let length = text.len().min(capacity.get());
            capacity.set(capacity.get() - length);
            disk.extend_from_slice(&text[..length]);
            if length == 0 { Err(io::Error::from(io::ErrorKind::StorageFull)) } else { Ok(length) }
        });
        log.write(b"one\ntwo\n");
        log.write(b"three\n");
        capacity.set(5);
        assert!(!log.mark_gap());
        capacity.set(999);
        log.write(b"four\n");
        let expected = "one\ntw\npostroad: 8 bytes of output were lost here: the disk was full or failed\nfour\n";
        assert_eq!(String::from_utf8(disk).unwrap(), expected);
    }

    #[test]
    fn marks_lost_output_even_if_the_replica_stops_writing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("later/web.log");
        let (reader, mut writer) = io::pipe().unwrap();
        let _end = write_to(&path, reader).unwrap();
        // This is more than a pipe holds, so some output has been lost by the time the write returns.
        writer.write_all(&vec![b'x'; 2 << 20]).unwrap();
        while rustix::io::ioctl_fionread(&writer).unwrap() > 0 {
            thread::yield_now();
        }
        fs::create_dir(path.parent().unwrap()).unwrap();
        let started = Instant::now();
        while !fs::read_to_string(&path).unwrap_or_default().contains("bytes of output were lost") {
            assert!(started.elapsed() < Duration::from_mins(1), "the gap was not marked");
            thread::sleep(Duration::from_millis(20));
        }
    }

    #[test]
    fn output_is_read_line_by_line_as_it_grows() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.log");
        assert!(read(&path, None).is_err());
        let mut file = open(&path).unwrap();
        file.write_all(b"one\ntwo\nthr").unwrap();
        let part = read(&path, None).unwrap();
        assert_eq!((part.position, &part.lines[..]), (8, &["one".to_owned(), "two".to_owned()][..]));
        file.write_all(b"ee\n").unwrap();
        let part = read(&path, Some(part.position)).unwrap();
        assert_eq!((part.position, part.lines), (14, vec!["three".to_owned()]));
        assert_eq!(read(&path, Some(14)).unwrap(), OutputPart { position: 14, lines: vec![] });
        assert_eq!(read(&path, Some(999)).unwrap().lines.len(), 3, "a new file replaced it");

        // For a long file, only the newest part is returned, starting at a line boundary.
        for number in 0..PART_BYTES_MAX / 8 {
            file.write_all(format!("{number:08}\n").as_bytes()).unwrap();
        }
        let part = read(&path, None).unwrap();
        assert!(part.lines.len() > 20_000 && part.lines.iter().all(|line| line.len() == 8), "{}", part.lines.len());
    }
}
