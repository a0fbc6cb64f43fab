//! Stops a node when the demo that started it exits or is killed. The node detects this when its standard input closes.

use std::io::{self, Read};

use tokio::sync::oneshot;

/// If this is `1`, a node stops at the end of its standard input.
pub const VARIABLE: &str = "POSTROAD_EXIT_WITH_STDIN";

/// Completes when the parent process closes the pipe or exits. Never completes unless [`VARIABLE`] is set.
pub async fn parent_exited() {
    if std::env::var_os(VARIABLE).is_none_or(|value| value != "1") {
        return std::future::pending().await;
    }
    let (ended, end) = oneshot::channel();
    // Use a dedicated thread that is never joined, because a blocking read cannot be canceled.
    let reader = std::thread::Builder::new().name("parent-watch".to_owned()).spawn(move || {
        drain(io::stdin().lock());
        let _ = ended.send(());
    });
    match reader {
        Ok(_) => {
            let _ = end.await;
        }
        Err(error) => {
            tracing::warn!(%error, "this node will not stop when its parent exits: could not watch standard input");
            std::future::pending::<()>().await;
        }
    }
}

/// Reads and discards input until EOF or an error.
fn drain(mut input: impl Read) {
    let mut ignored = [0; 256];
    loop {
        match input.read(&mut ignored) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}
