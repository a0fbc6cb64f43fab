//! Writes a replica's standard output and standard error to a rotating log file that cannot fill the disk, and reads it
//! back.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, PipeReader, Read, Seek, SeekFrom, Write},
    mem,
    os::unix::fs::{FileExt as _, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, channel},
    thread,
    time::Duration,
};

use postroad_actors::ports::replica::{OutputFuture, OutputPart, OutputPlace, TimedOutput, TimedOutputFuture};
use postroad_core::time::WallTime;
use postroad_host::output::format::now;

use super::{
    output_queue::OutputQueue,
    output_times::{self, Times, identity},
};
pub use crate::deprecated::in_workload_output_log::*;

/// The size at which the file is rotated. Together with the previous file, this holds a few hundred thousand lines.
/// That is enough to see what led to a crash, and a hundred workloads still fit on any disk.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The space at the end of a file that is reserved for finishing its last line, so that a rotation does not split the
/// line.
const LAST_LINE_BYTES_MAX: u64 = 64 << 10;

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).read(true).append(true).mode(0o600).open(path)
}

/// How often to retry writing the lost-output marker while the replica writes nothing.
const MARK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Whether this is still the file at `path`. During a rollout, two keepers write to the log, and the other one may
    /// have rotated it.
    fn is_at(&self, path: &Path) -> bool {
        let own = self.file.metadata().map(|metadata| identity(&metadata));
        fs::metadata(path).is_ok_and(|metadata| own.is_ok_and(|own| own == identity(&metadata)))
    }

    /// Returns how much of `text` belongs in this file, or `None` if the file must be rotated first.
    fn accepted_bytes(&self, text: &[u8]) -> io::Result<Option<usize>> {
        let length = self.file.metadata()?.len();
        let size = length.max(self.times.as_ref().map_or(0, Times::bytes));
        if length == 0 || size + text.len() as u64 <= FILE_BYTES_MAX - LAST_LINE_BYTES_MAX {
            return Ok(Some(text.len()));
        }
        let mut last = [0];
        self.file.read_exact_at(&mut last, length - 1)?;
        let rest_of_line = text.iter().position(|byte| *byte == b'\n').map_or(text.len(), |at| at + 1);
        Ok((last != *b"\n" && size + rest_of_line as u64 <= FILE_BYTES_MAX).then_some(rest_of_line))
    }

    /// Renames the full file, unless another writer is doing so. A second rename would overwrite the rotated file with
    /// the new, nearly empty one. This never waits for the lock, because the process that holds it may be frozen.
    fn rotate(self, path: &Path) -> io::Result<()> {
        let is_contended = matches!(self.file.try_lock(), Err(fs::TryLockError::WouldBlock));
        let is_overdue = self.file.metadata()?.len() > 2 * FILE_BYTES_MAX;
        if (!is_contended || is_overdue) && self.is_at(path) {
            // Move the timestamps first, because another writer clears them once the new log exists. Ignore errors,
            // because lines without timestamps are still worth keeping.
            let _ = fs::rename(output_times::path(path), output_times::path(&older(path)));
            fs::rename(path, older(path))?;
        }
        Ok(())
    }
}

fn older(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

/// Appends to the file, and returns how many bytes were written. A full file is rotated first.
pub(super) fn append(text: &[u8], time: WallTime, path: &Path, current: &mut Option<Current>) -> io::Result<usize> {
    let mut open = current.take().filter(|open| open.is_at(path)).map_or_else(|| Current::open(path), Ok)?;
    let accepted = open.accepted_bytes(text)?;
    if accepted.is_none() {
        open.rotate(path)?;
        open = Current::open(path)?;
    }
    let length = open.file.write(&text[..accepted.unwrap_or(text.len())])?;
    let end = open.file.stream_position()?;
    if open.times.as_ref().is_some_and(|times| times.record(end.saturating_sub(length as u64)..end, time).is_ok()) {
        // On failure, both files are reopened for the next write.
        *current = Some(open);
    }
    Ok(length)
}

/// Writes output to disk. If a write fails, the replica keeps running and that output is lost. A marker line later
/// records the gap.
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
/// runs on its own thread, behind a queue, so a hung disk blocks neither the replica nor its keeper.
pub(super) fn write_to(path: &Path, output: PipeReader) -> io::Result<Receiver<()>> {
    let queue = OutputQueue::start(output)?;
    let path = path.to_owned();
    let (ended, end) = channel();
    thread::Builder::new().name("output".to_owned()).spawn(move || {
        let mut file = None;
        let mut log = Log::new(|text: &[u8], time| append(text, time, &path, &mut file));
        while let Some(chunk) = queue.next((!log.mark_gap()).then_some(MARK_RETRY_INTERVAL)) {
            log.lost += chunk.lost;
            log.write_at(chunk.time, &chunk.text);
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

/// The size of one read. It covers a few thousand lines, and fits in one page of output that is sent to another node.
const PART_BYTES_MAX: u64 = 256 << 10;

/// How long a reader waits for the timestamp of the newest line, which is recorded just after the line itself.
const TIMESTAMP_DELAY: Duration = Duration::from_millis(10);

/// Reads one part of the output, with a timestamp for each line. An incomplete last line is left for a later read.
#[doc(hidden)]
pub fn read_timed(path: &Path, place: &OutputPlace) -> io::Result<TimedOutput> {
    match place {
        OutputPlace::Newest => read_part(path, &File::open(path)?, None, None),
        OutputPlace::After(position) => read_part(path, &File::open(path)?, Some(*position), None),
        OutputPlace::Following { file, position } => read_following(path, file, *position),
        OutputPlace::Before(earlier) => {
            let found = find(path, earlier).ok_or_else(|| io::Error::other("the older output has been rotated away"));
            let (file, position) = found?;
            read_part(path, &file, None, Some(position))
        }
    }
}

/// Reads the part after `position` in the file `requested`. If that file has been rotated, its remainder is read before
/// the current file. If it has been deleted, reading resumes at the oldest remaining line, and the gap is reported.
fn read_following(path: &Path, requested: &str, position: u64) -> io::Result<TimedOutput> {
    // Open the current file first. In the opposite order, a rotation between the two calls would skip a file.
    let current = File::open(path)?;
    let current_id = identity(&current.metadata()?).to_string();
    if current_id == requested {
        return read_part(path, &current, Some(position), None);
    }
    let rotated = match File::open(older(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(TimedOutput { has_gap: true, ..read_part(path, &current, Some(0), None)? });
        }
        rotated => rotated?,
    };
    let metadata = rotated.metadata()?;
    let is_requested = identity(&metadata).to_string() == requested;
    let mut timed = read_part(path, &rotated, Some(if is_requested { position } else { 0 }), Some(metadata.len()))?;
    timed.has_gap |= !is_requested;
    if timed.part.position == metadata.len() && timed.file != current_id {
        timed.part.position = 0;
        timed.file = current_id;
    }
    Ok(timed)
}

/// Reads the part of `file` that starts at `after`, or else its last part. `before` is where the output is known to
/// end. Without it, the file may still be growing.
fn read_part(path: &Path, mut file: &File, after: Option<u64>, before: Option<u64>) -> io::Result<TimedOutput> {
    let metadata = file.metadata()?;
    let id = identity(&metadata);
    let length = metadata.len().min(before.unwrap_or(u64::MAX));
    // If the file is shorter than the position, it was replaced or truncated, so start from the beginning.
    let has_gap = after.is_some_and(|after| after > length);
    let start = if has_gap { 0 } else { after.unwrap_or(length.saturating_sub(PART_BYTES_MAX)) };
    let may_be_within_line = after.is_none() && start > 0;
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(PART_BYTES_MAX.min(length - start)).read_to_end(&mut bytes)?;
    // End the part after its last complete line. A part of the maximum size that has no newline is returned as it is.
    let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
        _ if before.is_some() && start + bytes.len() as u64 == length => bytes.len(),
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
        0 => {
            let rotated = fs::metadata(older(path)).ok().filter(|rotated| identity(rotated) != id);
            rotated.map(|rotated| format!("{}-{}", identity(&rotated), rotated.len()))
        }
        _ => Some(format!("{id}-{position}")),
    };
    for line in bytes[first..end].split_inclusive(|byte| *byte == b'\n') {
        lines.push(String::from_utf8_lossy(line).lines().next().unwrap_or_default().to_owned());
        starts.push(position);
        position += line.len() as u64;
    }
    let mut times = vec![None; lines.len()];
    if let Some(recorded) = Times::open(path, id).or_else(|| Times::open(&older(path), id)) {
        times = recorded.times_at(&starts);
        if before.is_none() && times.last() == Some(&None) {
            thread::sleep(TIMESTAMP_DELAY);
            times = recorded.times_at(&starts);
        }
    }
    Ok(TimedOutput { part: OutputPart { position, lines }, times, earlier, file: id.to_string(), has_gap })
}

/// Resolves the `earlier` cursor of a part to a file and a position. The file may have been rotated since.
fn find(path: &Path, earlier: &str) -> Option<(File, u64)> {
    let (requested, position) = earlier.split_once('-')?;
    let requested: u64 = requested.parse().ok()?;
    let position: u64 = position.parse().ok()?;
    [path.to_owned(), older(path)].into_iter().find_map(|name| {
        let file = File::open(name).ok()?;
        (identity(&file.metadata().ok()?) == requested).then_some((file, position))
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
    use std::{cell::Cell, time::Instant};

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

    /// Follows the log from `last` to its end, and returns the line numbers and how many gaps were reported.
    fn catch_up(path: &Path, last: &mut TimedOutput) -> (Vec<u64>, usize) {
        let mut numbers = Vec::new();
        let mut gaps = 0;
        loop {
            let place = OutputPlace::Following { file: last.file.clone(), position: last.part.position };
            let next = read_timed(path, &place).unwrap();
            if next.file == last.file && next.part.position == last.part.position {
                return (numbers, gaps);
            }
            assert!(next.part.lines.iter().all(|line| line.len() == 999), "a line was split");
            assert!(next.times.iter().all(Option::is_some));
            numbers.extend(next.part.lines.iter().map(|line| line.parse::<u64>().unwrap()));
            gaps += usize::from(next.has_gap);
            *last = next;
        }
    }

    #[test]
    fn follower_gets_every_line_across_rotations_or_a_gap() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.log");
        let mut current = None;
        let mut log = Log::new(|text: &[u8], time| append(text, time, &path, &mut current));
        let mut write = |numbers: std::ops::Range<u64>| {
            let text = numbers.map(|number| format!("{number:0999}")).collect::<Vec<_>>().join("\n") + "\n";
            // A pipe delivers chunks that end in the middle of a line.
            for chunk in text.as_bytes().chunks(16 << 10) {
                log.write(chunk);
            }
        };
        write(0..1);
        let mut last = read_timed(&path, &OutputPlace::Newest).unwrap();
        // After the second batch, the new file is already longer than the position in the rotated file.
        for numbers in [1..100, 100..12_000, 12_000..18_000] {
            write(numbers.clone());
            assert_eq!(catch_up(&path, &mut last), (numbers.collect(), 0));
        }
        write(18_000..40_000);
        let (numbers, gaps) = catch_up(&path, &mut last);
        assert_eq!(gaps, 1);
        assert!(numbers.len() > 8_000 && numbers.iter().copied().eq(numbers[0]..40_000));

        File::create(&path).unwrap();
        assert_eq!(catch_up(&path, &mut last), (Vec::new(), 1), "the file was truncated");
    }

    #[test]
    fn two_keepers_rotate_the_file_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web.log");
        let mut keepers = [None, None];
        let mut write = |number: u64| {
            let keeper = &mut keepers[number as usize % 2];
            append(format!("{number:0999}\n").as_bytes(), WallTime(number), &path, keeper).unwrap();
        };
        write(0);
        let mut last = read_timed(&path, &OutputPlace::Newest).unwrap();
        for number in 1..9_000 {
            write(number);
        }
        assert_eq!(catch_up(&path, &mut last), ((1..9_000).collect(), 0));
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
        assert_eq!(read(&path, Some(999)).unwrap().lines.len(), 3, "a replaced file should be read from the start");

        // For a long file, only the newest part is returned, starting at a line boundary.
        for number in 0..PART_BYTES_MAX / 8 {
            file.write_all(format!("{number:08}\n").as_bytes()).unwrap();
        }
        let part = read(&path, None).unwrap();
        assert!(part.lines.len() > 20_000 && part.lines.iter().all(|line| line.len() == 8), "{}", part.lines.len());
    }
}
