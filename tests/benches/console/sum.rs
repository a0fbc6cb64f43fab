//! The benchmark's actor. It sums numbers, produces one effect per message, and can carry a state of configurable size.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_core::{
    behavior::{Behavior, DeliveryClass, Event, Turn},
    supervision::Restart,
};
use postroad_runtime::{
    actor::EffectHandler,
    handle::Handle,
    registry::ActorRegistry,
    supervisor::{ActorContext, ChildSpec},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sum {
    total: u64,
    /// The rest of the state. Copying it is what counters cost for an actor with a large state.
    held: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Add(pub(crate) u64);

impl Event for Add {
    fn kind(&self) -> &'static str {
        "add"
    }

    fn class(&self) -> DeliveryClass {
        DeliveryClass::Request
    }
}

impl Behavior for Sum {
    const NAME: &'static str = "sum";
    type Event = Add;
    type Effect = u64;

    fn on(&mut self, _: Turn, event: Add, effects: &mut Vec<u64>) {
        self.total = self.total.wrapping_mul(31).wrapping_add(event.0);
        effects.push(self.total);
    }
}

struct Count(Arc<AtomicU64>);

impl EffectHandler<Sum> for Count {
    type Reply = ();

    fn handle_effect(&mut self, _: u64, _: &Handle<Sum>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Specifies `count` actors, each with a state of `size` entries. They count their messages in `handled`.
pub(crate) fn children(count: usize, size: u64, handled: &Arc<AtomicU64>) -> Vec<ChildSpec> {
    let child = |at: usize| {
        let handled = Arc::clone(handled);
        let make = move |_: &ActorContext<Sum>| {
            let held = (0..size).map(|at| (at, at)).collect();
            Ok((Sum { total: 0, held }, Count(Arc::clone(&handled))))
        };
        ChildSpec::actor(&format!("sum-{at}"), Restart::Permanent, make)
    };
    (0..count).map(child).collect()
}

/// The handles of the first `count` actors.
pub(crate) fn handles(directory: &ActorRegistry, count: usize) -> Vec<Handle<Sum>> {
    let find = |at: usize| directory.find::<Sum, ()>(&format!("load/sum-{at}"));
    (0..count).map(|at| find(at).expect("the actor should be registered")).collect()
}
