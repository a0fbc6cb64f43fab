//! Tests the ingress actor on a host whose port is initially in use and whose listener later panics.

use std::{
    convert::Infallible,
    future::{pending, ready},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use postroad_actors::workload::routing::listeners::{IngressHost, Task};
use postroad_cluster::workload::listeners::{Listeners, Port, Served};
use postroad_simulations::network::PathCondition;
use tokio::time::sleep;

use crate::support::{Fleet, ms, run, seconds, until};

#[derive(Default)]
struct Flaky {
    opened: AtomicUsize,
    read: AtomicUsize,
    /// Each accept task holds a clone.
    accepting: Arc<()>,
}

impl IngressHost for Flaky {
    fn open(&self, _port: Port) -> Result<Task<Infallible>, String> {
        let earlier = self.opened.fetch_add(1, Relaxed);
        let accepting = Arc::clone(&self.accepting);
        if earlier == 0 {
            return Err("the port is in use".to_owned());
        }
        Ok(Box::pin(async move {
            assert!(earlier > 1, "a defect in the listener");
            let never = pending().await;
            drop(accepting);
            never
        }))
    }

    fn read_files(&self) -> Task<()> {
        self.read.fetch_add(1, Relaxed);
        Box::pin(ready(()))
    }

    fn serve_certificates(&self) -> Served {
        Served::default()
    }

    fn next_reload(&self) -> Task<()> {
        Box::pin(pending())
    }
}

#[test]
fn panicked_listener_is_restarted_and_stops_with_its_actor() {
    run(|| async {
        let fleet = Fleet::new(3_700, PathCondition::default(), 0).await;
        let host = Arc::new(Flaky::default());
        let node = fleet.node(fleet.web);
        let port = Port { address: ([0, 0, 0, 0], 443).into(), has_tls: true };
        let routing = &node.components().workload.routing;
        let actor = || node.registry().inspect().into_iter().find(|actor| actor.path == "node/ingress");
        let state = || (host.opened.load(Relaxed), Arc::strong_count(&host.accepting) - 1, host.read.load(Relaxed));
        routing.start_ingress(Listeners::new(&[port], None), host.clone()).unwrap();
        sleep(ms(1_900)).await;
        assert_eq!(state(), (1, 0, 0));
        until("the listener accepts again", seconds(1), || state() == (3, 1, 0)).await;
        let restarts = actor().unwrap().history;
        assert!(restarts.len() == 1 && restarts[0].error.contains("a defect in the listener"), "{restarts:?}");
        sleep(seconds(65)).await;
        assert_eq!(state(), (3, 1, 2), "certificate updates should resume");
        routing.stop_ingress();
        until("the ingress has shut down", ms(100), || actor().is_none() && Arc::strong_count(&host) == 1).await;
        assert_eq!(state(), (3, 0, 2));
    });
}
