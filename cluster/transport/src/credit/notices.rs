//! Sends and receives a circuit's credit messages (notices), on one stream in each direction.

use std::{mem, sync::atomic::Ordering};

use postroad_cluster::{
    limits::{CREDIT_ASK_DELAY, CREDIT_USAGE_STEP_BYTES, NEAR_ROUND_TRIP},
    relays::credit::Notice,
};
use quinn::{Connection, RecvStream, SendStream};

use super::{circuit::CircuitCredit, flow::FlowCredit};
use crate::congestion::base_round_trip;

/// The flows of a circuit.
pub trait CreditFlows: Send + Sync {
    /// Calls `act` with the credit of the flow on `stream`, unless that flow has ended or cannot have started yet.
    /// Wakes the flow if `act` returns true.
    fn with_credit(&self, stream: u64, act: &mut dyn FnMut(&FlowCredit) -> bool);
}

/// Sends this end's notices until the stream fails.
pub async fn send_notices(
    credit: &CircuitCredit,
    circuit: &Connection,
    send: &mut SendStream,
    flows: &dyn CreditFlows,
) {
    // Raise the priority so that notices do not queue behind flow data. A closed stream fails on its first write
    // instead.
    let _ = send.set_priority(1);
    tokio::select! {
        biased;
        () = review_flows(credit, flows) => {}
        () = write_notices(credit, circuit, send) => {}
    }
}

async fn review_flows(credit: &CircuitCredit, flows: &dyn CreditFlows) {
    loop {
        credit.has_reviews.notified().await;
        credit.clock.sleep_until(credit.clock.now().saturating_add(CREDIT_ASK_DELAY)).await;
        let reviews = mem::take(&mut credit.work().reviews);
        for flow in reviews {
            flows.with_credit(flow, &mut FlowCredit::review);
        }
    }
}

async fn write_notices(credit: &CircuitCredit, circuit: &Connection, send: &mut SendStream) {
    let mut reported_used = 0;
    measure_path(credit, circuit);
    loop {
        credit.has_notices.notified().await;
        let mut notices = mem::take(&mut credit.work().notices);
        let used = credit.account.used_bytes();
        if used.abs_diff(reported_used) >= CREDIT_USAGE_STEP_BYTES {
            reported_used = used;
            notices.extend(Notice::Used(used).encode());
        }
        if notices.is_empty() {
            continue;
        }
        measure_path(credit, circuit);
        if send.write_chunk(notices.into()).await.is_err() {
            return;
        }
    }
}

fn measure_path(credit: &CircuitCredit, circuit: &Connection) {
    credit.round_trip_us.store(circuit.rtt().as_micros() as u64, Ordering::Relaxed);
    let is_near = base_round_trip(circuit).is_some_and(|base| base < NEAR_ROUND_TRIP);
    credit.is_near.store(is_near, Ordering::Relaxed);
}

/// Dispatches the other end's notices to the flows, until the stream ends or a notice violates the protocol.
pub async fn receive_notices(credit: &CircuitCredit, receive: &mut RecvStream, flows: &dyn CreditFlows) {
    let mut encoded = [0; Notice::BYTES];
    let mut outcome = Ok(());
    while outcome.is_ok() && receive.read_exact(&mut encoded).await.is_ok() {
        match Notice::decode(encoded) {
            Ok(Notice::Ask { flow, offset }) => {
                flows.with_credit(flow, &mut |flow| {
                    outcome = flow.receive_ask(offset);
                    false
                });
                // A stalled reader produces no reply, but the sender must still learn that the budget is filling up.
                credit.has_notices.notify_one();
            }
            Ok(Notice::Taken { flow, offset }) => flows.with_credit(flow, &mut |flow| {
                flow.receive_response(offset);
                true
            }),
            Ok(Notice::Slow { flow }) => flows.with_credit(flow, &mut |flow| {
                flow.receive_slow();
                true
            }),
            Ok(Notice::Used(bytes)) => credit.peer_used.store(bytes, Ordering::Relaxed),
            Err(violation) => outcome = Err(violation),
        }
    }
}
