//! Runs a remote command on its host, and streams its input and output through the tunnel until it exits.

use std::{io, pin::pin, time::Duration};

use postroad_actors::ports::{
    command::{
        CommandControl, CommandInput, CommandOutput, CommandRequest, HANG_UP_GRACE, StartedCommand, TerminalSize,
    },
    links::PeerStream,
};
use postroad_api::{request, types::WindowSize};
use postroad_cluster::id::Name;
use postroad_host::{api::frames::Frame, output::errors::Failure};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, split},
    time::{sleep, timeout},
};

use crate::api::{ApiState, jobs::no_engine};

/// The heartbeat interval while the command prints nothing. If the command does not read its input, we never read EOF
/// from the connection, and only a failed write reveals that the client disconnected.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

impl ApiState {
    /// Serves a tunnel from a control node.
    pub(in crate::api) async fn run_command(&self, mut client: Box<dyn PeerStream>) {
        // The control node writes the audit entry before it sends the first frame.
        let Ok(Ok(first)) = timeout(request::TIMEOUT, Frame::read(&mut client)).await else { return };
        let workloads = &self.node.components().workload;
        let _counted = workloads.count_job();
        let start = match (first, workloads.engine()) {
            (Frame::Start(start), _) => start,
            (Frame::Push(image), Some(engine)) => return engine.receive_image(client, image).await,
            (Frame::Push(_), None) => return drop(Frame::Failed(no_engine()).write(&mut client).await),
            _ => return,
        };
        let words = start.command;
        let terminal = start.terminal.map(size);
        let request = CommandRequest { service: start.service, words, has_input: start.has_input, terminal };
        let starting = if start.is_one_off {
            workloads.run_one_off(&start.workload, request)
        } else {
            workloads.start_command(&start.workload, request)
        };
        match starting.await {
            Ok(command) => serve_session(client, command, &start.workload).await,
            Err(reason) => drop(Frame::Failed(failure(reason, &start.workload)).write(&mut client).await),
        }
    }
}

const fn size(WindowSize { rows, columns }: WindowSize) -> TerminalSize {
    TerminalSize { rows, columns }
}

fn failure(reason: String, workload: &Name) -> Failure {
    Failure::failed("EXEC_FAILED", reason).hint(format!("List its replicas: postroad workload show {workload}"))
}

async fn serve_session(client: impl PeerStream, command: StartedCommand, workload: &Name) {
    let StartedCommand { mut input, mut output, control } = command;
    let (mut from_client, mut to_client) = split(client);
    let end = tokio::select! {
        biased;
        () = forward_input(&mut from_client, &mut input, &*control) => None,
        end = forward_output(&mut to_client, &mut output, &*control) => end.ok(),
    };
    let has_exited = matches!(end, Some(Ok(_)));
    let send_last_frame = async move {
        let last = match end {
            Some(Ok(status)) => Frame::Exit(status),
            Some(Err(reason)) => Frame::Failed(failure(format!("the command was interrupted: {reason}"), workload)),
            None => return,
        };
        // A client that disconnected does not need the final frame.
        let _ = last.write(&mut to_client).await;
        drop((from_client, to_client));
    };
    let ending = async move {
        if !has_exited {
            abandon(StartedCommand { input, output, control }).await;
        }
    };
    tokio::join!(send_last_frame, ending);
}

/// Forwards the client's input to the command until the client disconnects.
async fn forward_input(client: &mut (impl AsyncRead + Unpin), input: &mut CommandInput, control: &dyn CommandControl) {
    // A command may close its input or exit at any time, so write errors are ignored.
    while let Ok(frame) = Frame::read(client).await {
        match frame {
            Frame::Input(bytes) => drop(input.write_all(&bytes).await),
            Frame::InputEnd => drop(input.shutdown().await),
            Frame::Resize(wanted) => drop(control.resize(size(wanted)).await),
            _ => {}
        }
    }
}

/// Forwards the command's output and returns its exit status. Fails if the client disconnects.
async fn forward_output(
    client: &mut (impl AsyncWrite + Unpin),
    output: &mut CommandOutput,
    control: &dyn CommandControl,
) -> io::Result<Result<i32, String>> {
    while let Some(part) = with_heartbeats(client, output.recv()).await? {
        let frame = match part {
            Ok(part) if part.is_error => Frame::ErrorOutput(part.bytes),
            Ok(part) => Frame::Output(part.bytes),
            Err(reason) => return Ok(Err(reason)),
        };
        frame.write_padded(client).await?;
    }
    with_heartbeats(client, control.ended()).await
}

async fn with_heartbeats<T>(client: &mut (impl AsyncWrite + Unpin), awaited: impl Future<Output = T>) -> io::Result<T> {
    let mut awaited = pin!(awaited);
    loop {
        tokio::select! {
            biased;
            done = &mut awaited => return Ok(done),
            () = sleep(HEARTBEAT_INTERVAL) => Frame::Beat.write_padded(client).await?,
        }
    }
}

/// Stops a command whose client disconnected. The hang-up signal is sent before the input is closed, so that a database
/// restore does not mistake half a dump for a complete one.
async fn abandon(StartedCommand { input, output, control }: StartedCommand) {
    let _ = control.hang_up().await;
    drop((input, output));
    if matches!(timeout(HANG_UP_GRACE, control.ended()).await, Ok(Ok(_))) {
        return;
    }
    match control.kill().await {
        Ok(()) => drop(timeout(HANG_UP_GRACE, control.ended()).await),
        Err(reason) => tracing::warn!(reason, "the client disconnected, but its command may still be running"),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::{Arc, Mutex},
    };

    use postroad_actors::ports::command::{CommandFuture, Written};
    use postroad_runtime::locks::lock;
    use tokio::{io::duplex, sync::mpsc};

    use super::*;

    /// A command that only exits when it is killed.
    #[derive(Default)]
    struct Stubborn(Mutex<Vec<&'static str>>);

    impl Stubborn {
        fn note(&self, what: &'static str) -> CommandFuture<()> {
            lock(&self.0).push(what);
            Box::pin(ready(Ok(())))
        }
    }

    impl CommandControl for Stubborn {
        fn resize(&self, _: TerminalSize) -> CommandFuture<()> {
            self.note("resize")
        }

        fn hang_up(&self) -> CommandFuture<()> {
            self.note("hang up")
        }

        fn kill(&self) -> CommandFuture<()> {
            self.note("kill")
        }

        fn ended(&self) -> CommandFuture<i32> {
            if lock(&self.0).contains(&"kill") { Box::pin(ready(Ok(137))) } else { Box::pin(pending()) }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn detects_client_disconnect_despite_unread_input() {
        let (mut client, host) = duplex(4_096);
        let (input, _unread) = duplex(1);
        let control = Arc::new(Stubborn::default());
        let (_sender, output) = mpsc::channel(1);
        Frame::Input(vec![0; 100].into()).write(&mut client).await.unwrap();
        let command = StartedCommand { input: Box::pin(input), output, control: control.clone() };
        let session = tokio::spawn(async { serve_session(host, command, &"db".parse().unwrap()).await });
        for _ in 0..2_000 {
            assert_eq!(Frame::read(&mut client).await.unwrap(), Frame::Beat);
        }
        assert!(lock(&control.0).is_empty(), "there is no time limit");
        drop(client);
        timeout(HEARTBEAT_INTERVAL + 2 * HANG_UP_GRACE, session).await.unwrap().unwrap();
        assert_eq!(*lock(&control.0), ["hang up", "kill"]);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_output_fails_and_kills_command() {
        let (mut client, host) = duplex(4_096);
        let control = Arc::new(Stubborn::default());
        let (sender, output) = mpsc::channel(2);
        sender.send(Ok(Written { is_error: false, bytes: "half".into() })).await.unwrap();
        sender.send(Err("the engine is gone".to_owned())).await.unwrap();
        let command = StartedCommand { input: Box::pin(tokio::io::sink()), output, control: control.clone() };
        serve_session(host, command, &"db".parse().unwrap()).await;
        assert_eq!(Frame::read(&mut client).await.unwrap(), Frame::Output("half".into()));
        assert_eq!(Frame::read(&mut client).await.unwrap(), Frame::Beat);
        assert!(matches!(Frame::read(&mut client).await, Ok(Frame::Failed(error)) if error.code == "EXEC_FAILED"));
        assert_eq!(*lock(&control.0), ["hang up", "kill"]);
    }
}
