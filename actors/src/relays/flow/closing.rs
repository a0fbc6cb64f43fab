//! The handshake that closes an unneeded circuit without losing a flow.
//!
//! The dialing end atomically checks that no stream is open and stops opening and accepting streams. It then announces
//! the close on the circuit. A stream that the other end opens in the meantime is rejected with the code `Closing`, and
//! its flow opens on another circuit.

use std::sync::Arc;

use postroad_cluster::{
    limits::CIRCUIT_CLOSE_TIMEOUT,
    relays::wire::flow::{CircuitCloseFrame, ResetCode},
};
use postroad_core::codec;

use super::stream::{Stream, StreamError};
use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::Circuit},
};

/// Agrees with the other end that no more streams will be opened on the circuit. Closing is safe even if that end does
/// not respond, because it has no stream open here and new ones are rejected.
pub(crate) async fn request_close(context: &RelaysContext, circuit: &Circuit) {
    let pending_request = async {
        let frame = codec::encode(&CircuitCloseFrame);
        let mut stream = match Stream::open(&circuit.connection, &frame, std::future::pending()).await {
            Ok(stream) => stream,
            Err(StreamError::Before(reason) | StreamError::During(reason)) => {
                return tracing::debug!(peer = %circuit.key.peer, reason, "a circuit ended unexpectedly");
            }
        };
        if let Some((_, receive)) = stream.halves() {
            // Both the end of the stream and a reset count as a response.
            let _ = receive.read_chunk(1, true).await;
        }
    };
    tokio::select! {
        biased;
        () = pending_request => {}
        () = sleep(&*context.node.clock, CIRCUIT_CLOSE_TIMEOUT) => {}
    }
}

/// Handles the other end's close request. Stops opening streams, and responds once none is open.
pub(super) async fn accept_close(circuit: &Arc<Circuit>, mut stream: Stream) {
    circuit.close();
    tokio::select! {
        biased;
        () = circuit.emptied() => {}
        _ = circuit.connection.closed() => return stream.end(ResetCode::Stopping),
    }
    let Some((send, _)) = stream.halves() else { return };
    // An error means that the circuit has ended, which is what the other end wants.
    let _ = send.finish();
    let _ = send.stopped().await;
}
