//! Carries flows whose target is on this host. They need no circuit, and a handover passes on both of their sockets.

use std::{io, mem, sync::Arc};

use postroad_cluster::id::{Generation, LinkId};
use postroad_runtime::locks::lock;
use postroad_transport::{
    flow::{FlowCounters, FlowEnd},
    network::TcpStream,
    splice::{Splice, SpliceEnd, SpliceTimeouts, Splicer, Suspended},
};

use super::{Ending, FlowGuard, FlowView, Flows};
use crate::{relays::RelaysContext, splice_parcel};

/// The parcel kind for local flows.
const KIND: &str = "local-flow";

/// The label of a parcel.
type Route = (LinkId, Generation);

/// Counts a flow until it is dropped.
struct Running(Arc<RelaysContext>);

impl Drop for Running {
    fn drop(&mut self) {
        let local = &self.0.flows.local;
        let mut state = lock(&local.state);
        state.running -= 1;
        if state.is_leaving && state.running == 0 {
            local.emptied.notify_one();
        }
    }
}

fn splicer(context: &RelaysContext) -> Splicer {
    Splicer::new(Arc::clone(&context.node.network), context.node.clock.clone(), SpliceTimeouts::default())
}

/// Copies bytes between an application and its target until the connections end or the next worker takes them over.
pub(super) fn join(guard: &FlowGuard, client: TcpStream, target: TcpStream) -> impl Future<Output = FlowEnd> + use<> {
    run(guard, splicer(&guard.context).splice(client, target, Vec::new()))
}

/// The flow counts as local from this call on, before its future is polled.
fn run(guard: &FlowGuard, mut splice: Splice) -> impl Future<Output = FlowEnd> + use<> {
    let flows = &guard.context.flows;
    lock(&flows.local.state).running += 1;
    let running = Running(Arc::clone(&guard.context));
    guard.ends_in(Ending::Local);
    let route = lock(&flows.open).get(&guard.number).map(|open| (open.view.link, open.view.generation));
    async move {
        let local = &running.0.flows.local;
        tokio::select! {
            biased;
            spliced = &mut splice => {
                return if let SpliceEnd::Reset(_, kind) = spliced.end { FlowEnd::TcpReset(kind) } else { FlowEnd::Finished };
            }
            () = local.wait_for_handover() => {}
        }
        let parcel = route.and_then(|route| splice_parcel::pack::<Route>(route, splice));
        lock(&local.state).parcels.extend(parcel);
        drop(running);
        FlowEnd::Finished
    }
}

/// Stops all local flows and deposits them for the next worker. This does not depend on any other host, so the flows
/// keep running until this point.
pub(in crate::relays) async fn deposit(context: &RelaysContext) -> io::Result<()> {
    let local = &context.flows.local;
    lock(&local.state).is_leaving = true;
    local.handover_started.notify_waiters();
    while local.count() > 0 {
        local.emptied.notified().await;
    }
    let parcels = mem::take(&mut lock(&local.state).parcels);
    if parcels.is_empty() { Ok(()) } else { context.node.handover.port.deposit(KIND, parcels) }
}

/// Lists and runs the local flows that the previous worker left, unless their routes were revoked.
pub(super) fn take_over(context: &Arc<RelaysContext>) {
    let parcels = context.node.handover.port.take(KIND).into_iter();
    for ((link, generation), mut path) in parcels.filter_map(splice_parcel::unpack::<Route>) {
        let view = context.link(link).filter(|view| view.generation == generation);
        let Some(view) = view.filter(|_| !context.is_revoked(link, generation)) else {
            tracing::warn!(%link, "reset a connection from the previous worker because its link changed");
            path.reset();
            continue;
        };
        let mut counted = None;
        if let Some(router) = context.flows.router()
            && link.leads_to_replica()
        {
            counted = Some(router.count_flow(link, context.node.me));
            path = Suspended { node: router.adopt_here(&view.name, path.node), ..path };
        }
        let splice = splicer(context).resume(path);
        let counters = Arc::new(FlowCounters::new(context.node.clock.clone()));
        Flows::spawn(context, FlowView::for_consumer(link, &view, &counters), |guard| {
            let carried = run(&guard, splice);
            async move {
                let _counted = counted;
                tokio::select! {
                    biased;
                    () = guard.revoked() => {}
                    end = carried => tracing::debug!(%link, %end, "flow closed"),
                }
            }
        });
    }
}
