//! Sets up logging as text or JSON. Logs go to standard error or a file, which leaves standard output free for results.

mod fields;
mod output;
mod recent;
mod stderr;

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    fs::OpenOptions,
    io::{IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    panic::{self, PanicHookInfo},
    path::Path,
    sync::OnceLock,
    thread,
};

use tracing_subscriber::{
    EnvFilter, Registry, fmt, fmt::writer::MakeWriterExt as _, layer::SubscriberExt, reload, util::SubscriberInitExt,
};

use self::{fields::TextFields, output::Output};
pub use self::{
    recent::{RECENT_LOG_LINES_MAX, recent_lines},
    stderr::{is_stderr_writable, print_error},
};
use super::handover::{
    link::link,
    message::{LogSettings, Note},
};
pub use crate::deprecated::in_system_logging::*;
use crate::{
    config::{Log, LogFormat},
    output::errors::Failure,
};

/// The filter of the process's log and the settings that it was started with.
static FILTER: OnceLock<(reload::Handle<EnvFilter, Registry>, LogSettings)> = OnceLock::new();

static OUTPUT: OnceLock<Output> = OnceLock::new();

/// Starts logging, once per process. The log is appended to `file` if given, and otherwise goes to standard error.
///
/// # Errors
/// Fails if logging was already started or the file cannot be opened.
pub fn start_in(log: &Log, file: Option<&Path>) -> Result<(), Failure> {
    let (sink, terminal): (Box<dyn Write + Send>, bool) = match file {
        Some(path) => {
            let opened = OpenOptions::new().create(true).append(true).mode(0o640).open(path);
            let unwritable = |error| {
                Failure::failed("LOG_UNWRITABLE", format!("could not open the log file {}: {error}", path.display()))
            };
            (Box::new(opened.map_err(unwritable)?), false)
        }
        None => (Box::new(stderr::Unlocked), std::io::stderr().is_terminal()),
    };
    let output = Output::new(sink);
    let writer = output.clone().and((|| recent::Recorder).with_filter(recent::is_kept));
    let (filter, handle) = reload::Layer::new(filter(&log.level));
    let layers = tracing_subscriber::registry().with(filter);
    let started = match log.format {
        LogFormat::Json => layers.with(fmt::layer().json().flatten_event(true).with_writer(writer)).try_init(),
        LogFormat::Human => {
            let colour = terminal && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
            let text = fmt::layer().with_ansi(colour).with_target(false).fmt_fields(TextFields);
            layers.with(text.with_writer(writer)).try_init()
        }
    };
    started.map_err(|error| Failure::failed("LOG_STARTED_TWICE", format!("could not start logging: {error}")))?;
    let is_json = log.format == LogFormat::Json;
    let settings = LogSettings { is_json, level: log.level.clone(), file: file.map(Path::to_owned) };
    notify_supervisor(settings.clone());
    FILTER.get_or_init(|| (handle, settings));
    OUTPUT.get_or_init(|| output);
    panic::set_hook(Box::new(log_panic));
    Ok(())
}

/// Replaces the default panic hook, whose write to standard error could block the thread of a failed actor.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = Backtrace::capture();
    let frames = if backtrace.status() == BacktraceStatus::Captured { format!("\n{backtrace}") } else { String::new() };
    write_unformatted(format!("thread '{name}' {panic}{frames}").as_bytes());
    if name == "main" {
        flush();
    }
}

/// Whether this process has started logging.
pub(super) fn is_started() -> bool {
    OUTPUT.get().is_some()
}

/// Adds text to the log without a timestamp or a level.
pub(super) fn write_unformatted(text: &[u8]) {
    if let Some(output) = OUTPUT.get() {
        output.add(&[text.trim_ascii_end(), b"\n"].concat(), false);
    }
}

/// The number of lines that this process has dropped, because the log's destination was too slow or failed.
#[doc(hidden)]
pub fn dropped_lines() -> u64 {
    OUTPUT.get().map_or(0, Output::dropped_lines)
}

/// Waits up to a second for the queued lines to be written. Call this before the process exits or replaces itself.
pub fn flush() {
    if let Some(output) = OUTPUT.get() {
        output.flush();
    }
}

/// Makes a supervisor log with its worker's settings. Once logging has started, only the level can change.
pub fn follow(LogSettings { is_json, level, file }: &LogSettings) {
    if FILTER.get().is_some() {
        return set_level(level);
    }
    let log = Log { format: if *is_json { LogFormat::Json } else { LogFormat::Human }, level: level.clone() };
    if let Err(failure) = start_in(&log, file.as_deref())
        && start_in(&log, None).is_ok()
    {
        tracing::warn!("the supervisor will log to standard error: {failure}");
    }
}

fn notify_supervisor(settings: LogSettings) {
    if let Some(link) = link() {
        link.notify(&Note::Log(settings));
    }
}

/// Changes the log level after logging has started.
pub fn set_level(level: &str) {
    let Some((handle, started)) = FILTER.get() else { return };
    if let Err(error) = handle.reload(filter(level)) {
        tracing::warn!(%error, "could not change the log level");
    }
    notify_supervisor(LogSettings { level: level.to_owned(), ..started.clone() });
}

fn filter(level: &str) -> EnvFilter {
    // The info level should be quiet, but openraft logs every step and warns about each message that a dead member
    // misses. It also logs an error for each request that a reload interrupts. `status` shows what matters of this.
    // ractor prefixes every line with its own IDs, which mean nothing to users.
    let library = match level {
        "info" => ",openraft=error,openraft::raft::raft_inner=off,ractor=warn",
        "debug" => ",openraft=info,ractor=warn",
        _ => "",
    };
    EnvFilter::new(format!("{level}{library}"))
}
