//! Opens and accepts the streams that carry flow control credit between the two ends of a circuit.

use postroad_cluster::{
    limits::CREDIT_STREAM_RETRY,
    relays::wire::flow::{CreditFrame, ResetCode},
};
use postroad_core::codec;
use postroad_transport::{
    connection::CloseCode,
    credit::{receive_notices, send_notices},
};

use super::stream::Stream;
use crate::{
    ports::sleep,
    relays::{RelaysContext, circuits::Circuit},
};

/// The response to a [`CreditFrame`]. No notice is sent before it, so none is lost if the stream is rejected.
const ACCEPTED: u8 = 1;

/// Sends this end's notices. The caller drops the future when the circuit ends.
pub(super) async fn send(context: &RelaysContext, circuit: &Circuit) {
    let Some(credit) = &circuit.credit else { return std::future::pending().await };
    let mut stream = loop {
        if let Some(stream) = open(circuit).await {
            break stream;
        }
        sleep(&*context.node.clock, CREDIT_STREAM_RETRY).await;
    };
    if let Some((send, _)) = stream.halves() {
        send_notices(credit, circuit.connection.quinn(), send, circuit).await;
    }
    close(circuit);
}

async fn open(circuit: &Circuit) -> Option<Stream> {
    let frame = codec::encode(&CreditFrame);
    let mut stream = Stream::open(&circuit.connection, &frame, std::future::pending()).await.ok()?;
    let (_, receive) = stream.halves()?;
    let mut response = [0];
    receive.read_exact(&mut response).await.ok()?;
    (response == [ACCEPTED]).then_some(stream)
}

/// Receives the other end's notices until the circuit ends.
pub(super) async fn accept(circuit: &Circuit, mut stream: Stream) {
    let Some(credit) = &circuit.credit else { return stream.end(ResetCode::NotGranted) };
    let Some((send, receive)) = stream.halves() else { return };
    if send.write_all(&[ACCEPTED]).await.is_ok() {
        receive_notices(credit, receive, circuit).await;
    }
    close(circuit);
}

/// Closes the circuit, because its flows would wait forever without notices.
fn close(circuit: &Circuit) {
    if circuit.connection.close_reason().is_none() {
        circuit.connection.close(CloseCode::Protocol, "the peer aborted its flow control stream");
    }
}
