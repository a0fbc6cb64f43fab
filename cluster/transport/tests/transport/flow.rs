//! Tests of flows, which forward in-memory TCP connections over a circuit whose relays die.

use std::{io, sync::Arc, time::Duration};

use postroad_core::time::Clock;
use postroad_transport::flow::{EarlyData, FlowCounters, FlowEnd, RESET_BY_APPLICATION, pump, pump_after};
use tokio::{task::JoinHandle, time::Instant};

use crate::support::{
    TestCircuit, World, pattern, pause,
    tcp::{Tcp, connection},
};

const MIB: usize = 1 << 20;

struct Flow {
    /// The applications at both ends.
    ends: [Tcp; 2],
    pumps: [JoinHandle<FlowEnd>; 2],
    counters: [Arc<FlowCounters>; 2],
}

async fn open(world: &World, circuit: &TestCircuit) -> Flow {
    let (mut send, recv) = circuit.connections[0].open_bi().await.unwrap();
    send.write_all(b"!").await.unwrap();
    let (other_send, mut other_recv) = circuit.connections[1].accept_bi().await.unwrap();
    other_recv.read_exact(&mut [0]).await.unwrap();
    let clock: Arc<dyn Clock> = world.clock.clone();
    let counters = [0, 1].map(|_| Arc::new(FlowCounters::new(Arc::clone(&clock))));
    let (one, inner) = connection();
    let (other, other_inner) = connection();
    let pumps = [
        tokio::spawn(pump(inner.stream(), send, recv, Arc::clone(&counters[0]), None)),
        tokio::spawn(pump(other_inner.stream(), other_send, other_recv, Arc::clone(&counters[1]), None)),
    ];
    Flow { ends: [one, other], pumps, counters }
}

async fn world() -> (World, TestCircuit) {
    let mut world = World::new(2, Duration::from_millis(1));
    let circuit = world.connect(5).await;
    pause(1_500).await;
    (world, circuit)
}

fn kill_relay_in_use(world: &mut World, circuit: &TestCircuit) {
    let relay_index = world.index_of(world.relay(circuit.id));
    world.kill_relay(relay_index);
}

#[tokio::test(start_paused = true)]
async fn half_close_leaves_the_other_direction_intact() {
    // Vary which end closes first, and whether a relay dies.
    for first in [0, 1] {
        for kill in [false, true] {
            let (mut world, circuit) = world().await;
            let Flow { ends, pumps, counters } = open(&world, &circuit).await;
            ends[first].write_all(&pattern(0, 100_000)).await.unwrap();
            ends[first].end();
            assert_eq!(ends[1 - first].read_all().await.unwrap(), pattern(0, 100_000));
            if kill {
                kill_relay_in_use(&mut world, &circuit);
            }
            let writer = ends[1 - first].clone();
            let writing = tokio::spawn(async move {
                writer.write_all(&pattern(7, MIB)).await.unwrap();
                writer.end();
            });
            let started = Instant::now();
            assert_eq!(ends[first].read_all().await.unwrap(), pattern(7, MIB));
            assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
            writing.await.unwrap();
            for pump in pumps {
                assert_eq!(pump.await.unwrap(), FlowEnd::Finished, "first {first}, kill {kill}");
            }
            assert_eq!(counters[first].sent_bytes(), 100_000);
            assert_eq!(counters[first].received_bytes(), MIB as u64);
            assert_eq!(counters[1 - first].sent_bytes(), MIB as u64);
            assert!(counters[first].last_activity() > counters[first].began());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bidirectional_transfer_survives_relay_failure() {
    let (mut world, circuit) = world().await;
    let Flow { ends, pumps, .. } = open(&world, &circuit).await;
    let mut tasks = Vec::new();
    for end in &ends {
        let reader = end.clone();
        let writer = end.clone();
        tasks.push(tokio::spawn(async move {
            assert_eq!(reader.read_all().await.unwrap(), pattern(0, 3 * MIB));
        }));
        tasks.push(tokio::spawn(async move {
            for start in (0..3 * MIB).step_by(16 << 10) {
                writer.write_all(&pattern(start, 16 << 10)).await.unwrap();
                pause(1).await;
            }
            writer.end();
        }));
    }
    pause(100).await;
    kill_relay_in_use(&mut world, &circuit);
    for task in tasks {
        task.await.unwrap();
    }
    for pump in pumps {
        assert_eq!(pump.await.unwrap(), FlowEnd::Finished);
    }
}

#[tokio::test(start_paused = true)]
async fn reset_is_propagated_to_the_other_end() {
    for end in [0, 1] {
        for busy in [false, true] {
            let (world, circuit) = world().await;
            let Flow { ends, pumps, .. } = open(&world, &circuit).await;
            if busy {
                ends[end].write_all(&pattern(0, 100_000)).await.unwrap();
            }
            pause(50).await;
            ends[end].reset_both();
            pause(50).await;
            let got = ends[1 - end].read_all().await;
            assert_eq!(got.unwrap_err().kind(), io::ErrorKind::ConnectionReset, "a reset must not look like EOF");
            let mut results = Vec::new();
            for pump in pumps {
                results.push(pump.await.unwrap());
            }
            assert_eq!(results[end].kind(), "tcp_reset");
            assert_eq!(results[1 - end], FlowEnd::PeerReset(RESET_BY_APPLICATION.into()));
        }
    }
}

/// Makes an application write 8 MiB, or less if a write fails.
fn answer(end: &Tcp) {
    let end = end.clone();
    tokio::spawn(async move { end.write_all(&vec![7; 8 * MIB]).await });
}

// The largest size exceeds the stream's window, so its EOF is still in the sender's socket.
#[tokio::test(start_paused = true)]
async fn data_before_eof_is_delivered_after_sender_is_gone() {
    for (sender, length) in [(0, 100), (1, MIB), (0, 6 * MIB)] {
        for (is_answered, loses_circuit) in [(false, false), (true, false), (false, true)] {
            let case = format!("{length} bytes, answered: {is_answered}, circuit lost: {loses_circuit}");
            let (world, circuit) = world().await;
            let Flow { ends, pumps, .. } = open(&world, &circuit).await;
            if is_answered {
                answer(&ends[1 - sender]);
                pause(1_000).await;
            }
            ends[sender].leave(pattern(0, length), true);
            pause(70_000).await;
            assert!(pumps[sender].is_finished(), "the sending node should keep no state: {case}");
            if loses_circuit {
                circuit.connections[sender].close(1_u32.into(), b"gone");
                pause(1_000).await;
            }
            assert!(ends[1 - sender].read_all().await.is_ok_and(|got| got == pattern(0, length)), "{case}");
            for (end, pump) in pumps.into_iter().enumerate() {
                assert_eq!(
                    pump.await.unwrap().kind(),
                    if end == sender { "tcp_reset" } else { "peer_reset" },
                    "{case}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fully_received_data_is_delivered_after_circuit_closes() {
    let (world, circuit) = world().await;
    let Flow { ends, .. } = open(&world, &circuit).await;
    ends[0].write_all(&pattern(0, MIB)).await.unwrap();
    ends[0].end();
    pause(1_000).await;
    circuit.connections[0].close(1_u32.into(), b"gone");
    pause(1_000).await;
    assert!(ends[1].read_all().await.unwrap() == pattern(0, MIB));
}

// While a response is in flight, a write consumes the socket's error, and a read would then see EOF.
#[tokio::test(start_paused = true)]
async fn reset_behind_unread_data_is_propagated_immediately() {
    for length in [100, 6 * MIB] {
        for is_answered in [false, true] {
            let (world, circuit) = world().await;
            let Flow { ends, pumps, .. } = open(&world, &circuit).await;
            if is_answered {
                answer(&ends[1]);
                pause(1_000).await;
            }
            ends[0].leave(pattern(0, length), false);
            pause(2_000).await;
            assert!(pumps.iter().all(JoinHandle::is_finished), "{length} bytes, answered: {is_answered}");
            assert_eq!(ends[1].read_all().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_is_reset_30_minutes_after_circuit_closes() {
    for has_half_closed in [false, true] {
        let (world, circuit) = world().await;
        let Flow { ends, pumps, .. } = open(&world, &circuit).await;
        ends[0].leave(pattern(0, MIB), true);
        pause(1_000).await;
        if has_half_closed {
            ends[1].end();
        }
        circuit.connections[0].close(1_u32.into(), b"idle");
        pause(29 * 60_000).await;
        assert!(!pumps[1].is_finished());
        pause(2 * 60_000).await;
        assert!(pumps[1].is_finished() && ends[1].read_all().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn closing_the_circuit_resets_both_sockets() {
    // The connection must end with a reset, never with a clean close.
    let (world, circuit) = world().await;
    let Flow { ends, pumps, .. } = open(&world, &circuit).await;
    ends[0].write_all(b"half a message").await.unwrap();
    pause(20).await;
    circuit.connections[0].close(1_u32.into(), b"gone");
    for pump in pumps {
        assert_eq!(pump.await.unwrap().kind(), "circuit_lost");
    }
    for end in &ends {
        assert!(end.read_all().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn aborting_a_pump_resets_both_sockets() {
    let (world, circuit) = world().await;
    let Flow { ends, pumps, .. } = open(&world, &circuit).await;
    ends[0].write_all(b"half a message").await.unwrap();
    pause(20).await;
    pumps[0].abort();
    pause(20).await;
    for end in &ends {
        assert!(end.read_all().await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_does_not_block_other_flows() {
    let (world, circuit) = world().await;
    let slow = open(&world, &circuit).await;
    let writer = slow.ends[0].clone();
    let blocked = tokio::spawn(async move { writer.write_all(&pattern(0, 16 * MIB)).await });
    pause(2_000).await;
    assert!(!blocked.is_finished(), "the sender blocks");
    let quick = open(&world, &circuit).await;
    let writer = quick.ends[0].clone();
    tokio::spawn(async move {
        writer.write_all(&pattern(0, 2 * MIB)).await.unwrap();
        writer.end();
    });
    let started = Instant::now();
    assert_eq!(quick.ends[1].read_all().await.unwrap(), pattern(0, 2 * MIB));
    assert!(started.elapsed() < Duration::from_secs(2));
    pause(60_000).await;
    assert!(!blocked.is_finished(), "a flow whose reader pauses is never closed");
    blocked.abort();
}

// Data that an application sends before its flow is admitted is forwarded immediately. If that attempt fails, the data
// is resent completely and exactly once, even after the application has sent EOF.
#[tokio::test(start_paused = true)]
async fn early_data_is_resent_in_full_after_failed_attempt() {
    for (length, ends) in [(0, false), (100, true), (16 << 10, false), (300_000, true)] {
        let (world, circuit) = world().await;
        let clock: Arc<dyn Clock> = world.clock.clone();
        let counters = Arc::new(FlowCounters::new(clock));
        let (application, inner) = connection();
        let mut tcp = inner.stream();
        let mut ahead = EarlyData::default();
        let writing = tokio::spawn(async move {
            application.write_all(&pattern(3, length)).await.unwrap();
            if ends {
                application.end();
            }
            application
        });
        for _ in 0..2 {
            ahead.rewind();
            let (mut send, _recv) = circuit.connections[0].open_bi().await.unwrap();
            let run = tokio::time::timeout(Duration::from_millis(50), ahead.run(&mut tcp, &mut send, &counters));
            assert!(run.await.is_err(), "the task should run until it is dropped");
            let _ = send.reset(9_u32.into());
        }
        ahead.rewind();
        let (mut send, recv) = circuit.connections[0].open_bi().await.unwrap();
        send.write_all(b"!").await.unwrap();
        let run = tokio::time::timeout(Duration::from_micros(100), ahead.run(&mut tcp, &mut send, &counters));
        assert!(run.await.is_err());
        let pumping = tokio::spawn(pump_after(tcp, send, recv, ahead.unsent(), Arc::clone(&counters), None));
        let mut received = Vec::new();
        while received.len() < length + 1 {
            let (_, mut recv) = circuit.connections[1].accept_bi().await.unwrap();
            received.clear();
            let mut buffer = vec![0; 64 << 10];
            while received.len() < length + 1 {
                let Ok(Some(count)) = recv.read(&mut buffer).await else { break };
                received.extend_from_slice(&buffer[..count]);
            }
        }
        assert!(received[0] == b'!' && received[1..] == pattern(3, length)[..]);
        assert_eq!(counters.sent_bytes(), length as u64, "resent bytes should be counted once");
        drop(writing.await.unwrap());
        pumping.abort();
    }
}
