//! The two application ends of a flow, which write, read and verify its content, and close or reset it.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    sync::Arc,
    time::Duration,
};

use postroad_transport::network::{TcpRead, TcpStream, TcpWrite};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};

use super::{
    Shared,
    flow::{Direction, Ending, Flow, FlowOutcome},
};

/// The size of an application's read buffer.
const READ_BYTES: usize = 16 << 10;

/// The interval between a publisher's messages, chosen so that each message gets its own packet.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(3);

/// The time that a slow reader takes per byte, which gives 5 kB/s.
const SLOW_BYTE_DURATION: Duration = Duration::from_micros(200);

/// How one half of an end finished.
enum Half {
    /// It was closed, or its end of file was read.
    Closed,
    /// This end has reset the flow on purpose.
    Reset,
}

/// The consumer: sends the flow's number, then writes and reads.
pub(super) async fn client(shared: &Arc<Shared>, flow: &Arc<Flow>, stream: TcpStream) {
    let TcpStream { mut read, mut write, .. } = stream;
    let result = match write_all(&mut *write, &flow.number.to_be_bytes()).await {
        Ok(()) => both(shared, flow, Direction::Up, &mut *read, &mut *write).await,
        Err(error) => Err(error),
    };
    note(shared, flow, Direction::Up, result);
}

/// The target: reads the flow's number, then writes and reads.
pub(super) async fn server(shared: Arc<Shared>, stream: TcpStream) {
    let TcpStream { mut read, mut write, .. } = stream;
    let mut number = [0; 8];
    // If the consumer disappears before its first bytes arrive, there is no flow to check.
    if read_exact(&mut *read, &mut number).await.is_err() {
        return;
    }
    let number = u64::from_be_bytes(number);
    let Some(flow) = shared.flow(number) else {
        return shared.log.note(format_args!("a target received data for unknown flow {number}"));
    };
    let twice = flow.with(|state| state.accepted.replace(Instant::now()).is_some());
    if twice {
        flow.with(|state| state.wrong = Some("the target accepted a second connection for this flow".to_owned()));
    }
    let result = both(&shared, &flow, Direction::Down, &mut *read, &mut *write).await;
    note(&shared, &flow, Direction::Down, result);
}

fn note(shared: &Shared, flow: &Flow, mine: Direction, result: io::Result<()>) {
    let seen = match result {
        Ok(()) => FlowOutcome::Whole,
        Err(error) => FlowOutcome::Failed(error.kind().to_string()),
    };
    let end = if mine == Direction::Up { "consumer" } else { "target" };
    shared.log.note(format_args!("flow {} ended at its {end}: {seen:?}", flow.number));
    flow.with(|state| {
        let place = if mine == Direction::Up { &mut state.client } else { &mut state.server };
        *place = Some((seen, Instant::now()));
    });
}

/// Writes the direction `mine` and reads the other, until both have ended or one has failed.
async fn both(
    shared: &Shared,
    flow: &Flow,
    mine: Direction,
    read: &mut dyn TcpRead,
    write: &mut dyn TcpWrite,
) -> io::Result<()> {
    let theirs = if mine == Direction::Up { Direction::Down } else { Direction::Up };
    if let Ending::ReadLate(direction, pause) = flow.plan.ending {
        if direction == mine {
            put(flow, mine, write, &mut vec![0; flow.plan.rest_bytes]).await?;
            flow.with(|state| state.closed[mine as usize] = true);
            return poll_fn(|context| write.poll_shutdown(context)).await;
        }
        // A reset ends the pause, so that its time is known.
        let _ = timeout_at(flow.began + pause, poll_fn(|context| write.poll_closed(context))).await;
        flow.with(|state| state.last[theirs as usize] = Some(Instant::now()));
        return reading(flow, theirs, read).await;
    }
    if let Ending::ReadSlowly(direction, _) = flow.plan.ending {
        return if direction == mine { publish(flow, mine, write).await } else { reading(flow, theirs, read).await };
    }
    let ended = Notify::new();
    let writing = writing(shared, flow, mine, write, &ended);
    let reading = reading(flow, theirs, read);
    tokio::pin!(writing, reading);
    let mut writes = true;
    let mut reads = true;
    while writes || reads {
        tokio::select! {
            biased;
            result = &mut writing, if writes => match result? {
                Half::Closed => writes = false,
                Half::Reset => return Err(io::ErrorKind::ConnectionReset.into()),
            },
            result = &mut reading, if reads => {
                result?;
                reads = false;
                ended.notify_one();
            }
        }
    }
    Ok(())
}

async fn writing(
    shared: &Shared,
    flow: &Flow,
    mine: Direction,
    write: &mut dyn TcpWrite,
    ended: &Notify,
) -> io::Result<Half> {
    let pace = flow.plan.pace(mine);
    let client = mine == Direction::Up;
    let closes_at = match (flow.plan.ending, client) {
        (Ending::ClientFirst(after), true) | (Ending::ServerFirst(after), false) => Some(flow.began + after),
        _ => None,
    };
    let resets_at = match (flow.plan.ending, client) {
        (Ending::ClientReset(after), true) | (Ending::ServerReset(after), false) => Some(flow.began + after),
        _ => None,
    };
    let mut next = Instant::now();
    let mut peer_ended = false;
    let mut buffer = vec![0; pace.bytes.max(flow.plan.rest_bytes)];
    loop {
        let now = Instant::now();
        if resets_at.is_some_and(|at| now >= at) {
            flow.with(|state| state.reset = Some(now));
            write.reset();
            return Ok(Half::Reset);
        }
        // When the traffic stops, the consumer closes first, and the target closes in response.
        if peer_ended || closes_at.is_some_and(|at| now >= at) || (client && shared.is_stopping()) {
            if peer_ended {
                put(flow, mine, write, &mut buffer[..flow.plan.rest_bytes]).await?;
            }
            flow.with(|state| state.closed[mine as usize] = true);
            poll_fn(|context| write.poll_shutdown(context)).await?;
            return Ok(Half::Closed);
        }
        if now >= next {
            put(flow, mine, write, &mut buffer[..pace.bytes]).await?;
            next += pace.every;
            continue;
        }
        let wake = [closes_at, resets_at].into_iter().flatten().fold(next, Instant::min);
        tokio::select! {
            biased;
            () = ended.notified(), if !peer_ended => peer_ended = true,
            () = shared.wait(wake), if client => {}
            () = tokio::time::sleep_until(wake), if !client => {}
            () = poll_fn(|context| write.poll_closed(context)) => return Err(io::ErrorKind::ConnectionReset.into()),
        }
    }
}

/// Writes messages of which a third are large, and closes.
async fn publish(flow: &Flow, mine: Direction, write: &mut dyn TcpWrite) -> io::Result<()> {
    let mut sizes = StdRng::seed_from_u64(flow.plan.rest_bytes as u64);
    let mut sent = 0;
    while sent < flow.plan.rest_bytes {
        let bytes = if sizes.random_ratio(1, 3) { 1_000 } else { sizes.random_range(1..100) };
        put(flow, mine, write, &mut vec![0; bytes]).await?;
        sent += bytes;
        sleep(MESSAGE_INTERVAL).await;
    }
    flow.with(|state| state.closed[mine as usize] = true);
    poll_fn(|context| write.poll_shutdown(context)).await
}

/// Writes the next bytes of a direction.
async fn put(flow: &Flow, mine: Direction, write: &mut dyn TcpWrite, buffer: &mut [u8]) -> io::Result<()> {
    let position = flow.with(|state| state.sent[mine as usize]);
    flow.fill(mine, position, buffer);
    // Count before writing, because the reader may receive the bytes before this task resumes.
    flow.with(|state| state.sent[mine as usize] += buffer.len() as u64);
    write_all(write, buffer).await
}

async fn reading(flow: &Flow, theirs: Direction, read: &mut dyn TcpRead) -> io::Result<()> {
    let direction_index = theirs as usize;
    let mut buffer = vec![0; READ_BYTES];
    let mut right = vec![0; READ_BYTES];
    loop {
        poll_fn(|context| read.poll_readable(context)).await?;
        let count = match read.try_read(&mut buffer) {
            Ok(0) => {
                flow.with(|state| {
                    state.ended[direction_index] = true;
                    let got = state.got[direction_index];
                    let sent = state.sent[direction_index];
                    if !state.closed[direction_index] {
                        let found =
                            format!("unexpected EOF ({theirs:?}) after {got} bytes, although the sender did not close");
                        state.wrong.get_or_insert(found);
                    } else if got != sent {
                        let found = format!("unexpected EOF ({theirs:?}) after {got} of {sent} bytes");
                        state.wrong.get_or_insert(found);
                    }
                });
                return Ok(());
            }
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error),
        };
        let position = flow.with(|state| state.got[direction_index]);
        flow.fill(theirs, position, &mut right[..count]);
        let wrong = buffer[..count].iter().zip(&right[..count]).position(|(is, should)| is != should);
        let now = Instant::now();
        flow.with(|state| {
            if let Some(at) = wrong {
                let found =
                    format!("byte {} ({theirs:?}) is {}, expected {}", position + at as u64, buffer[at], right[at]);
                state.wrong.get_or_insert(found);
            }
            state.got[direction_index] += count as u64;
            let since = state.last[direction_index].replace(now).or(state.accepted);
            let stall = since.map_or(Duration::ZERO, |since| now - since);
            state.longest_stall = state.longest_stall.max(stall.saturating_sub(flow.plan.pace(theirs).every));
        });
        if matches!(flow.plan.ending, Ending::ReadSlowly(_, slow_for) if now < flow.began + slow_for) {
            sleep(SLOW_BYTE_DURATION * count as u32).await;
            flow.with(|state| state.last[direction_index] = Some(Instant::now()));
        }
    }
}

async fn write_all(write: &mut dyn TcpWrite, bytes: &[u8]) -> io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        sent += poll_fn(|context| write.poll_write(context, &[IoSlice::new(&bytes[sent..])])).await?;
    }
    Ok(())
}

async fn read_exact(read: &mut dyn TcpRead, bytes: &mut [u8]) -> io::Result<()> {
    let mut got = 0;
    while got < bytes.len() {
        poll_fn(|context| read.poll_readable(context)).await?;
        match read.try_read(&mut bytes[got..]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => got += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
