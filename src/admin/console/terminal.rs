//! The terminal console, which has the same pages as the web console. Requests run on a separate thread, so that keys
//! respond immediately even if the node does not.
//!
//! - [`screen`]: the UI state and key handling, without I/O
//! - [`draw`]: renders that state to the terminal

mod draw;
mod screen;

use std::{
    io::{self, stdout},
    mem::ManuallyDrop,
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel},
    },
    thread,
    time::Duration,
};

use axum::http::Method;
use postroad_host::output::errors::Failure;
use ratatui::{
    Terminal,
    backend::CrosstermBackend,
    crossterm::{
        cursor::Show,
        event::{self, Event, KeyEventKind},
        execute,
        terminal::{EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode},
    },
};

use self::screen::{PageResponse, Screen};
use crate::api::client::Client;

/// How often the open page is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for a key before redrawing, so that new responses appear promptly.
const DRAW_INTERVAL: Duration = Duration::from_millis(50);

/// Restores the terminal on drop, no matter how the console exits.
struct TerminalGuard;

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        // A closed terminal does not need to be restored.
        let _ = disable_raw_mode();
        let _ = execute!(stdout(), Show, LeaveAlternateScreen);
    }
}

fn failed(error: &io::Error) -> Failure {
    Failure::failed("NO_TERMINAL", format!("the terminal cannot be used: {error}"))
        .hint("Run it in a terminal; without a terminal, use postroad top and postroad diagnose")
}

/// Runs the console until the user quits.
///
/// # Errors
///
/// Fails if the terminal cannot be used.
pub fn run(client: Client, node: Option<String>) -> Result<(), Failure> {
    enable_raw_mode().map_err(|error| failed(&error))?;
    let _restore = TerminalGuard;
    execute!(stdout(), EnterAlternateScreen).map_err(|error| failed(&error))?;
    let terminal = Terminal::new(CrosstermBackend::new(stdout())).map_err(|error| failed(&error))?;
    // Its `Drop` panics if the terminal is closed. It only shows the cursor, which `TerminalGuard` also does.
    let mut terminal = ManuallyDrop::new(terminal);
    let mut screen = Screen::new(node);
    let wanted = Arc::new(Mutex::new(screen.address()));
    let (response_sender, responses) = channel();
    let (nudge, nudged) = channel();
    let asked = Arc::clone(&wanted);
    thread::spawn(move || poll_page(&client, &asked, &response_sender, &nudged));
    // Unprocessed keys wait in the terminal's own buffer.
    let (events, typed) = sync_channel(0);
    thread::spawn(move || read_events(&events));
    loop {
        terminal.draw(|frame| draw::draw(&mut screen, frame)).map_err(|error| failed(&error))?;
        if let Ok(event) = typed.recv_timeout(DRAW_INTERVAL)
            && let Event::Key(key) = event.map_err(|error| failed(&error))?
            && key.kind != KeyEventKind::Release
            && !screen.key(key.code, key.modifiers)
        {
            return Ok(());
        }
        for response in responses.try_iter() {
            screen.take(response);
        }
        let address = screen.address();
        let mut wanted = wanted.lock().unwrap_or_else(PoisonError::into_inner);
        if *wanted != address {
            *wanted = address;
            // The thread only exits when the console does.
            let _ = nudge.send(());
        }
    }
}

/// Reads terminal events until the console exits. This needs its own thread, because crossterm loops forever once the
/// terminal is closed, and under `su -c` no signal kills the process. The next draw then fails, which exits the
/// console.
fn read_events(events: &SyncSender<io::Result<Event>>) {
    while events.send(event::read()).is_ok() {}
}

/// Polls the open page until the console exits. Polls immediately when another page is opened.
fn poll_page(client: &Client, wanted: &Mutex<String>, response_sender: &Sender<PageResponse>, nudged: &Receiver<()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return };
    loop {
        let address = wanted.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let result = runtime.block_on(client.request(Method::GET, &address, None));
        if response_sender.send(PageResponse { address, result }).is_err() {
            return;
        }
        match nudged.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Disconnected) => return,
            Ok(()) | Err(RecvTimeoutError::Timeout) => while nudged.try_recv().is_ok() {},
        }
    }
}
