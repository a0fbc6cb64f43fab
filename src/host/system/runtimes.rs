//! Creates a process's tokio runtimes. A node has one for actors and one for packets, and a balancer has a single one.

use tokio::runtime::{Builder, Handle, Runtime};

use super::handover::link::link;
use crate::output::errors::Failure;

/// The number of threads for actors, the API and the console. With two, one long turn does not delay the others.
const ACTORS_THREADS: usize = 2;

/// A node's two runtimes: one for actors, the API and the console, and one for packets and flows.
pub struct Runtimes {
    actors: Runtime,
    io: Runtime,
}

impl Runtimes {
    /// Starts both runtimes. Packets get one thread per two cores, because the kernel and the applications need the
    /// other half.
    ///
    /// # Errors
    /// Fails if the threads cannot be created.
    pub fn start() -> Result<Self, Failure> {
        Ok(Self { actors: runtime("actors", ACTORS_THREADS)?, io: runtime("packets", cores().div_ceil(2))? })
    }

    /// Runs a node to completion on the actor runtime. `life` receives the packet runtime.
    pub fn run<T, F: Future<Output = T>>(self, life: impl FnOnce(Handle) -> F) -> T {
        let output = self.actors.block_on(life(self.io.handle().clone()));
        // At most a name lookup is still running, and its result is no longer needed.
        self.io.shutdown_background();
        self.actors.shutdown_background();
        output
    }
}

/// Runs a standalone balancer with one thread per core, like the proxies that it replaces. Uses at least two threads,
/// so that a probe does not have to wait for a busy connection.
///
/// # Errors
/// Fails if the threads cannot be created or the balancer fails.
pub fn run_balancer(balancer: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = runtime("balancer", cores().max(2))?;
    let result = runtime.block_on(balancer);
    // At most a name lookup is still running, and its result is no longer needed.
    runtime.shutdown_background();
    result
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn runtime(name: &str, threads: usize) -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build();
    if let (Ok(runtime), Some(link)) = (&runtime, link()) {
        link.watch_runtime(runtime.handle());
    }
    runtime.map_err(|error| Failure::failed("NO_RUNTIME", format!("could not start threads for {name}: {error}")))
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use super::*;

    /// Not a timing assertion. It only bounds the wait if the test fails.
    const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn packets_flow_while_all_actor_threads_are_blocked() {
        let turns = Runtimes::start().unwrap().run(|carriage| async move {
            let (begin, begun) = mpsc::channel();
            let turns: Vec<_> = (0..ACTORS_THREADS)
                .map(|_| {
                    let begin = begin.clone();
                    let (end, ended) = mpsc::channel::<()>();
                    tokio::spawn(async move {
                        begin.send(end).unwrap();
                        ended.recv_timeout(WAIT_TIMEOUT).is_ok()
                    })
                })
                .collect();
            let packets = carriage.spawn(async move {
                let all = (0..ACTORS_THREADS).map(|_| begun.recv_timeout(WAIT_TIMEOUT));
                for end in all.collect::<Result<Vec<_>, _>>().expect("every thread is in a turn") {
                    end.send(()).unwrap();
                }
            });
            packets.await.unwrap();
            let mut ended = Vec::new();
            for turn in turns {
                ended.push(turn.await.unwrap());
            }
            ended
        });
        assert_eq!(turns, [true; ACTORS_THREADS]);
    }
}
