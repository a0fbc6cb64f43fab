//! What a worker tells its supervisor, and asks of it.
//!
//! A worker calls [`adopt`], [`begin`] and [`ready`] in this order, and at its end [`leave`] or [`fail`]. It asks for a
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

/// How long a ready worker may still claim the last worker's listeners and parcels, before the rest is closed. Its
/// actors claim theirs within milliseconds. Clients of an address that is out of use wait this long for their reset.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

fn no_supervisor(error: impl std::fmt::Display) -> Failure {
    Failure::failed("NO_SUPERVISOR", format!("this process has no supervisor: {error}"))
        .hint("Start a node with: postroad node")
}

/// Makes this process the worker of the supervisor at the other end of that descriptor. Call it on the main thread,
/// before anything else.
///
/// # Errors
/// When no supervisor has started this process.
pub fn adopt(descriptor: &str) -> Result<(), Failure> {
    let channel = inherit::channel(descriptor).map_err(no_supervisor)?;
    // This process must end with the supervisor. The kernel sends the signal when the thread that has started the
    // process ends, and the supervisor has only one thread.
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(no_supervisor)?;
    // Otherwise the process's name would be the number of the descriptor through which the program was executed.
    let _ = rustix::thread::set_name(c"postroad-worker");
    let Received::Message(Order::Launch(launch, texts), _) = channel.receive() else {
        return Err(no_supervisor("it has ended, or is of a release that this one does not understand"));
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

/// Reports that the configuration has no error, and waits until the last worker has ended. Call it before the first
/// thread is started, and before any file is written or socket bound.
///
/// # Errors
/// When the supervisor has ended.
pub fn begin(release: &str) -> Result<(), Failure> {
    let Some(link) = link() else { return Ok(()) };
    link.send(&Note::Checked { release: release.to_owned() }, &[]).map_err(no_supervisor)?;
    wait_for_start(link)?;
    inherit::ignore_hangup();
    // This process has inherited the signals that the supervisor blocks, so they are unblocked here.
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
            Received::Unreadable(reason) => return Err(no_supervisor(format!("its message is lost, as {reason}"))),
            Received::Nothing | Received::Closed => return Err(no_supervisor("it has ended")),
        }
    }
}

/// Adds a warning to the report: this worker starts without something that its configuration asks for.
pub fn warn(warning: String) {
    if let Some(link) = link() {
        link.view.send_modify(|view| view.warnings.push(warning));
    }
}

/// Tells the supervisor which addresses this worker is configured to open. The next one gets them as [`Launch::ports`].
pub fn note_ports(ports: BTreeMap<String, SocketAddr>) {
    if let Some(link) = link() {
        link.tell(&Note::Ports(ports));
    }
}

/// Reports that the worker serves. It must be called within a tokio runtime.
pub fn ready() {
    let Some(link) = link() else { return };
    link.tell(&Note::Ready(pinned::end()));
    stop_keeping_unused(link);
}

/// Undoes [`keep_listeners`]: a listener that this worker drops is closed in the supervisor too. Descriptors that are
/// unused already are closed after [`CLAIM_TIMEOUT`], unless the worker has begun to leave by then.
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

/// Reports that the worker goes on instead of handing over. It must be called within a tokio runtime.
pub fn defer(reason: String) {
    let Some(link) = link() else { return };
    link.tell(&Note::Deferred { reason });
    stop_keeping_unused(link);
}

/// Exits the process, after the worker has deposited its parcels. `kept` is the number of connections that it has
/// handed over, and `reset` the number of those that end with it.
#[allow(
    clippy::disallowed_methods,
    reason = "connections wait for this exit, and the lock and the sockets are to stay"
)]
pub fn leave(kept: u64, reset: u64) -> ! {
    if let Some(link) = link() {
        link.tell(&Note::Leaving { kept, reset });
    }
    std::process::exit(0)
}

/// Reports the error with which the worker exits, or that it has found in its configuration.
pub fn fail(failure: &Failure) {
    if let Some(link) = link() {
        // Only the first line is sent, because the reason is shown within a line. The other lines quote the
        // configuration file, and are in the worker's own log.
        let reason = failure.message.lines().next().unwrap_or_default().to_owned();
        link.tell(&Note::Failed(Cause { code: Some(failure.code.to_string()), reason }));
    }
}

/// Asks the supervisor for a new worker in place of this one. [`outcome`] tells how that reload ends.
///
/// # Errors
/// `NO_SUPERVISOR`, if this process is not a worker or its supervisor has ended.
pub fn replace(request: Request) -> Result<(), Failure> {
    let Some(link) = link() else { return Err(no_supervisor("another program has started this node")) };
    // The reload is listed at once, so that a caller finds its tag before the supervisor's next report arrives.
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

/// Waits until the newest reload with this tag has ended, and returns `None` if there is no such reload. If the reload
/// replaces this worker, the process ends first, and the caller has to ask the next worker.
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
