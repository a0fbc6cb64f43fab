//! The functions through which a worker reports to its supervisor and makes requests.
//!
//! A worker calls [`adopt`], [`begin`] and [`ready`] in that order, and finally [`leave`] or [`fail`]. It requests a
//! reload with [`replace`].

use std::{collections::BTreeMap, io, net::SocketAddr, thread, time::Duration};

use nix::sys::signal::SigSet;
use rustix::process::{Signal, set_parent_process_death_signal};

use super::{
    channel::Received,
    inherit,
    link::{Link, link},
    message::{Cause, Launch, Note, Order, Outcome, Reload, Report, Request},
};
use crate::{config::pinned, output::errors::Failure};

/// How long a ready worker can still claim the previous worker's listeners and parcels before the rest are closed. Its
/// actors claim theirs within milliseconds. Clients of an address that is no longer used wait this long for a reset.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

fn no_supervisor(error: impl std::fmt::Display) -> Failure {
    Failure::failed("NO_SUPERVISOR", format!("this process has no supervisor: {error}"))
        .hint("Start a node with: postroad node")
}

/// Makes this process the worker of the supervisor at the other end of `descriptor`. Call it on the main thread, before
/// anything else.
///
/// # Errors
/// Fails if this process was not started by a supervisor.
pub fn adopt(descriptor: &str) -> Result<(), Failure> {
    let channel = inherit::channel(descriptor).map_err(no_supervisor)?;
    // This process must die with the supervisor. The kernel sends the signal when the thread that spawned the process
    // exits, which is the supervisor's main thread.
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(no_supervisor)?;
    // Otherwise the process name would be the number of the descriptor through which the binary was executed.
    let _ = rustix::thread::set_name(c"postroad-worker");
    let Received::Message(Order::Launch(launch, texts), _) = channel.receive() else {
        return Err(no_supervisor("the supervisor exited, or belongs to an incompatible release"));
    };
    pinned::begin(texts);
    Link::install(channel, launch);
    Ok(())
}

/// Why and how this process was started, or `None` if it is not a worker.
pub fn launch() -> Option<&'static Launch> {
    link().map(|link| &link.launch)
}

/// Whether another worker has run before this one.
pub fn is_replacement() -> bool {
    launch().is_some_and(|launch| launch.is_replacement)
}

/// Reports that the configuration is valid, and waits until the previous worker has exited. Call it before starting any
/// thread, writing any file or binding any socket.
///
/// # Errors
/// Fails if the supervisor has exited.
pub fn begin(release: &str) -> Result<(), Failure> {
    let Some(link) = link() else { return Ok(()) };
    link.send(&Note::Checked { release: release.to_owned() }, &[]).map_err(no_supervisor)?;
    wait_for_start(link)?;
    inherit::ignore_hangup();
    // This process inherited the supervisor's signal mask, so unblock the signals.
    SigSet::empty().thread_set_mask().map_err(|error| no_supervisor(io::Error::from(error)))?;
    let listener = thread::Builder::new().name("supervisor".to_owned());
    listener.spawn(move || link.listen()).map_err(no_supervisor)?;
    Ok(())
}

/// Carries out the supervisor's orders, up to and including [`Order::Start`].
fn wait_for_start(link: &'static Link) -> Result<(), Failure> {
    loop {
        match link.channel.receive() {
            Received::Message(order, descriptors) => {
                let is_start = matches!(order, Order::Start(_));
                link.follow(order, descriptors);
                if is_start {
                    return Ok(());
                }
            }
            Received::Unreadable(reason) => {
                return Err(no_supervisor(format!("could not read the supervisor's message: {reason}")));
            }
            Received::Nothing | Received::Closed => return Err(no_supervisor("the supervisor exited")),
        }
    }
}

/// Adds a warning to the report that this worker started without something that its configuration requires.
pub fn warn(warning: String) {
    if let Some(link) = link() {
        link.view.send_modify(|view| view.warnings.push(warning));
    }
}

/// Undoes [`warn`] once the cause is gone.
#[doc(hidden)]
pub fn withdraw_warning(warning: &str) {
    if let Some(link) = link() {
        link.view.send_modify(|view| view.warnings.retain(|known| known != warning));
    }
}

/// Tells the supervisor which addresses this worker is configured to open. The next one gets them as [`Launch::ports`].
pub fn note_ports(ports: BTreeMap<String, SocketAddr>) {
    if let Some(link) = link() {
        link.notify(&Note::Ports(ports));
    }
}

/// Reports that the worker is serving. Must be called within a tokio runtime.
pub fn ready() {
    let Some(link) = link() else { return };
    link.notify(&Note::Ready(pinned::end()));
    stop_keeping_unused(link);
}

/// Undoes [`keep_listeners`]: a listener that this worker drops is closed in the supervisor too. Descriptors that are
/// unused already are closed after [`CLAIM_TIMEOUT`], unless the worker has started to exit by then.
fn stop_keeping_unused(link: &'static Link) {
    let period = link.set_settled(true);
    tokio::spawn(async move {
        tokio::time::sleep(CLAIM_TIMEOUT).await;
        link.close_unused(period);
    });
}

/// From here on, the listeners that this worker drops stay open for the next one.
pub fn keep_listeners() {
    if let Some(link) = link() {
        link.set_settled(false);
    }
}

/// Reports that the worker continues to serve instead of handing over. Must be called within a tokio runtime.
pub fn defer(reason: String) {
    let Some(link) = link() else { return };
    link.notify(&Note::Deferred { reason });
    stop_keeping_unused(link);
}

/// Exits the process after the worker has deposited its parcels. `kept` is the number of connections that were handed
/// over, and `reset` is the number that are lost with this process.
#[allow(
    clippy::disallowed_methods,
    reason = "connections wait for this exit, and the lock and the sockets are to stay"
)]
pub fn leave(kept: u64, reset: u64) -> ! {
    if let Some(link) = link() {
        link.notify(&Note::Leaving { kept, reset });
    }
    std::process::exit(0)
}

/// Reports the worker's exit error, or an error that the worker found in its configuration.
pub fn fail(failure: &Failure) {
    if let Some(link) = link() {
        // Only the first line is sent, because the reason is shown within a line. The other lines quote the
        // configuration file, and are in the worker's own log.
        let reason = failure.message.lines().next().unwrap_or_default().to_owned();
        link.notify(&Note::Failed(Cause { code: Some(failure.code.to_string()), reason }));
    }
}

/// Asks the supervisor to replace this worker. Use [`outcome`] to get the result of the reload.
///
/// # Errors
/// Returns `NO_SUPERVISOR` if this process is not a worker or its supervisor has exited.
pub fn replace(request: Request) -> Result<(), Failure> {
    let Some(link) = link() else { return Err(no_supervisor("this node was started by another program")) };
    // List the reload immediately, so that a caller can find its tag before the supervisor's next report arrives.
    let reload = Reload { tag: request.tag.clone(), ..Reload::default() };
    link.view.send_modify(|view| view.unconfirmed.push_back(reload));
    if let Err(error) = link.send(&Note::Replace(request), &[]) {
        link.view.send_modify(|view| {
            view.unconfirmed.pop_back();
        });
        return Err(no_supervisor(error));
    }
    Ok(())
}

/// The supervisor's last report with this worker's additions, or `None` if this process is not a worker.
pub fn report() -> Option<Report> {
    let link = link()?;
    Some(link.view.borrow().report())
}

/// Waits until the most recent reload with this tag finishes. Returns `None` if there is no such reload. If the reload
/// replaces this worker, the process exits first, and the caller has to ask the next worker.
pub async fn outcome(tag: &str) -> Option<Reload> {
    let mut view = link()?.view.subscribe();
    loop {
        let reload = view.borrow_and_update().report().reload(tag)?.clone();
        if reload.outcome != Outcome::UnderWay {
            return Some(reload);
        }
        view.changed().await.ok()?;
    }
}
