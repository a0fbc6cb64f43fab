//! The ingress actor, which owns the tasks that accept clients and keeps their certificates up to date.
//!
//! Sockets and connections belong to the host, and survive a restart of the actor. New clients wait in the kernel's
//! backlog during the restart, and no request goes through the mailbox.

use std::{convert::Infallible, pin::Pin, sync::Arc};

use postroad_cluster::workload::listeners::{Effect, Event, Listeners, Port, Served};
use postroad_core::supervision::Restart;
use postroad_runtime::{
    actor::EffectHandler,
    handle::Handle,
    supervisor::{ActorContext, SupervisorHandle},
};

use super::Routing;

const ID: &str = "ingress";

/// The key of the timer for the certificate files. The timers for the two ports use 0 and 1.
const READ_TIMER: u64 = 2;

pub type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The host operations that the ingress needs.
pub trait IngressHost: Send + Sync + 'static {
    /// Opens a port unless it is already open, and returns the task that accepts its clients. Called on the I/O
    /// runtime.
    ///
    /// # Errors
    /// Returns why the port could not be opened.
    fn open(&self, port: Port) -> Result<Task<Infallible>, String>;

    /// Rereads the certificate files.
    fn read_files(&self) -> Task<()>;

    /// Starts serving the certificates from the last file read and from the node's snapshot.
    fn serve_certificates(&self) -> Served;

    /// Completes at the first reload after this call.
    fn next_reload(&self) -> Task<()>;
}

impl Routing {
    /// Adds the actor `node/ingress`.
    ///
    /// # Errors
    /// If the node has stopped, or has that actor already.
    #[doc(hidden)]
    pub fn start_ingress(self: &Arc<Self>, listeners: Listeners, host: Arc<dyn IngressHost>) -> Result<(), String> {
        let handler = Handler { routing: Arc::clone(self), host };
        let make = move |_: &ActorContext<Listeners>| Ok((listeners.clone(), handler.clone()));
        let supervisor = self.supervisor().ok_or("the node has stopped")?;
        supervisor.add_actor(ID, Restart::Permanent, make).map(drop).map_err(|error| error.to_string())
    }

    /// Removes the ingress actor, along with its accept tasks.
    #[doc(hidden)]
    pub fn stop_ingress(&self) {
        // If the supervisor has stopped, the actor has stopped too.
        let _ = self.supervisor().map(|supervisor| supervisor.remove(ID));
    }

    fn supervisor(&self) -> Option<SupervisorHandle> {
        SupervisorHandle::find(&self.node.registry, "node")
    }
}

#[derive(Clone)]
struct Handler {
    routing: Arc<Routing>,
    host: Arc<dyn IngressHost>,
}

/// Ignores send errors. They mean that the actor has stopped, and it starts from scratch when it restarts.
fn send_event(me: &Handle<Listeners>, event: Event) {
    let _ = me.send(event);
}

impl EffectHandler<Listeners> for Handler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Listeners>) {
        match effect {
            Effect::Open { port } => {
                let host = Arc::clone(&self.host);
                let back = me.clone();
                me.spawn_on(&self.routing.node.io_runtime, async move {
                    match host.open(port) {
                        Ok(accepting) => {
                            send_event(&back, Event::Opened { port });
                            match accepting.await {}
                        }
                        Err(reason) => send_event(&back, Event::NotOpened { port, reason }),
                    }
                });
            }
            Effect::RetryAfter { port, after } => {
                me.set_timer_after(after, port.has_tls.into(), Event::RetryTimer { port });
            }
            Effect::Report { accepts } => self.routing.requests.set_accepts(accepts),
            Effect::LogOpen { port } => {
                tracing::info!(address = %port.address, tls = port.has_tls, "accepting HTTP requests");
            }
            Effect::WarnClosed { reason } => tracing::warn!("{reason}; retrying"),
            Effect::ReadFiles => {
                let reading = self.host.read_files();
                let back = me.clone();
                me.spawn_in_trace(async move {
                    reading.await;
                    send_event(&back, Event::FilesRead);
                });
            }
            Effect::ServeCertificates => {
                send_event(me, Event::CertificatesServed { served: self.host.serve_certificates() });
            }
            Effect::ReadAt { at } => me.set_timer(at, READ_TIMER, Event::ReadTimer),
        }
    }

    /// Each task subscribes to the next change before it reports the last one, so that no change is missed.
    fn on_start(&mut self, me: &Handle<Listeners>) -> Option<Event> {
        let node = Arc::clone(&self.routing.node);
        let back = me.clone();
        me.spawn(async move {
            loop {
                let next = node.next_snapshot();
                send_event(&back, Event::SnapshotChanged);
                next.await;
            }
        });
        let host = Arc::clone(&self.host);
        let back = me.clone();
        let mut next = self.host.next_reload();
        me.spawn(async move {
            loop {
                next.await;
                next = host.next_reload();
                send_event(&back, Event::Reloaded);
            }
        });
        Some(Event::Started)
    }
}
