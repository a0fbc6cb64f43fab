//! Measures the overhead of the console in two steps. `actors` measures one message with and without counters, and a
//! real node with 10,000 additional actors that browsers are viewing. `workloads` measures the pages of a cluster with
//! 200 workloads.
//!
//! `cargo bench --bench console` takes about six minutes on an idle machine, and `-- workloads` takes one. The goals
//! are:
//!
//! - Counters cost less than 100 ns per message.
//! - Each page is served within 100 ms.
//! - The large node's message throughput drops by at most one percent while three browsers are watching.

mod node;
mod sum;
mod workloads;

use std::{
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use postroad::system::{clock::BootClock, entropy::SystemEntropy};
use postroad_runtime::{handle::Handle, registry::RuntimeContext, supervisor::ActorTree};
use postroad_test_support::bench::arguments;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use node::{Browsers, Node};
use sum::{Add, Sum, children, handles};

/// The number of actors that are added to the large node.
const ACTORS: usize = 10_000;

/// The number of messages in one measurement, with or without counters.
const MESSAGES: u64 = 200_000;

/// The number of alternating measurements with and without counters.
const ROUNDS: usize = 9;

/// The number of receiving actors, which is small enough to fit one core's caches, and the queue depth for each.
const FEW: usize = 4;
const WAITING: u64 = 256;

/// Entries in the map of a large state, as in a link or a session of a busy node.
const LARGE: u64 = 100;

/// How often each page is requested. Rows are shared for 900 ms, so each request waits that long.
const PAGES: usize = 8;
const PAGE_EVERY: Duration = Duration::from_secs(1);

/// The number and length of the periods in which three browsers watch. Each lies between two periods without browsers.
const WATCHES: usize = 12;
const WATCH: Duration = Duration::from_secs(4);

/// The paths of the requested pages. The last is the page of a single actor.
const ADDRESSES: [&str; 5] = ["/", "/actors?sort=rate", "/actors?sort=wait&window=59", "/tree", "/actor/load/sum-77"];

/// The pages that the browsers have open.
const WATCHED: [&str; 3] = ["/", "/actors?sort=busy", "/actor/load/sum-77"];

const NANOSECONDS_MAX: f64 = 100.0;
const PAGE_MAX: Duration = Duration::from_millis(100);
const LOSS_MAX: f64 = 0.01;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// CPU time of this thread, which runs the whole first part.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// Starts a few actors with a state of `size` entries. Also returns their counter of handled messages.
async fn few(instruments: bool, size: u64) -> (ActorTree, Vec<Handle<Sum>>, Arc<AtomicU64>) {
    let clock = Arc::new(BootClock::start().expect("failed to create a timer"));
    let context = RuntimeContext::new(clock, Arc::new(SystemEntropy), "bench");
    if !instruments {
        context.registry.disable_instruments();
    }
    let handled = Arc::new(AtomicU64::new(0));
    let listed = children(FEW, size, &handled);
    let root = ActorTree::start(context, "load", move |_| listed, |reason| panic!("{reason}")).await;
    let root = root.expect("failed to start the actor tree");
    let handles = handles(root.registry(), FEW);
    (root, handles, handled)
}

/// Sends and handles the messages on this thread only, and returns the nanoseconds per message.
async fn handle(handles: &[Handle<Sum>], handled: &AtomicU64) -> f64 {
    let began = processor_time();
    let done = handled.load(Ordering::Relaxed);
    let mut sent = 0;
    let each = FEW as u64 * WAITING;
    while sent < MESSAGES {
        for number in 0..WAITING {
            for handle in handles {
                handle.send(Add(number)).expect("the capacity limit should not be reached");
            }
        }
        sent += each;
        while handled.load(Ordering::Relaxed) < done + sent {
            tokio::task::yield_now().await;
        }
    }
    processor_time().saturating_sub(began).as_nanos() as f64 / sent as f64
}

/// The nanoseconds per message with and without counters, for a state of `size` entries.
async fn nanoseconds_per_message(size: u64) -> (f64, f64) {
    let (_counted_root, counted_handles, counted_handled) = few(true, size).await;
    let (_plain_root, plain_handles, plain_handled) = few(false, size).await;
    let mut with_counters = Vec::new();
    let mut without_counters = Vec::new();
    // The first round of each is a warm-up that fills the buffers, and is discarded.
    for _ in 0..=ROUNDS {
        without_counters.push(handle(&plain_handles, &plain_handled).await);
        with_counters.push(handle(&counted_handles, &counted_handled).await);
    }
    (median(with_counters.split_off(1)), median(without_counters.split_off(1)))
}

/// Sends messages to these actors indefinitely, as fast as they handle them, and keeps a few queued for each. There is
/// one such sender per node thread.
async fn load(handles: Vec<Handle<Sum>>, handled: Arc<AtomicU64>) {
    let before = handled.load(Ordering::Relaxed);
    let mut sent = 0;
    let waiting = 8 * handles.len() as u64;
    for number in 0.. {
        for part in handles.chunks(64) {
            while sent > (handled.load(Ordering::Relaxed) - before) / node::WORKERS as u64 + waiting {
                tokio::task::yield_now().await;
            }
            for handle in part {
                // The mailbox has space, so an error means that the node has stopped.
                if handle.send(Add(number)).is_err() {
                    return;
                }
            }
            sent += part.len() as u64;
        }
    }
}

/// The messages handled per second during one watch period.
fn throughput(handled: &AtomicU64) -> f64 {
    let began = Instant::now();
    let before = handled.load(Ordering::Relaxed);
    std::thread::sleep(WATCH);
    (handled.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
}

/// The slowest response time for each page. `time` requests a page and returns how long that took.
fn pages(name: &str, addresses: &[&'static str], time: impl Fn(&str) -> Duration) -> Vec<(&'static str, Duration)> {
    let mut slowest = Vec::new();
    for &address in addresses {
        let mut took = Vec::new();
        for _ in 0..PAGES {
            std::thread::sleep(PAGE_EVERY);
            took.push(time(address));
        }
        took.sort_unstable();
        let middle = took[PAGES / 2];
        let last = took[PAGES - 1];
        println!("{name}: {address}: median {middle:.1?}, max {last:.1?}");
        slowest.push((address, last));
    }
    slowest
}

/// Returns the fraction of throughput that a loaded node loses while three browsers watch, and the noise between two
/// periods without browsers.
fn watched(node: &Node, handled: &AtomicU64) -> (f64, f64) {
    let mut alone = vec![throughput(handled)];
    let mut watched = Vec::new();
    let mut seen = 0;
    for _ in 0..WATCHES {
        let browsers = Browsers::open(node, &WATCHED);
        // Wait until each browser has its first page.
        std::thread::sleep(PAGE_EVERY);
        watched.push(throughput(handled));
        seen += browsers.close();
        std::thread::sleep(PAGE_EVERY);
        alone.push(throughput(handled));
    }
    let each = seen as f64 / (WATCHES * WATCHED.len()) as f64;
    println!("the browsers got {each:.1} responses each in about {} s", (WATCH + PAGE_EVERY).as_secs());
    assert!(each >= 2.0, "the browsers received too few responses");
    let between = |at: usize| f64::midpoint(alone[at], alone[at + 1]);
    let loss = (0..WATCHES).map(|at| 1.0 - watched[at] / between(at)).collect();
    let noise = (0..WATCHES).map(|at| (alone[at] - alone[at + 1]).abs() / between(at)).collect();
    println!("the node handles {:.0} messages per second", median(alone.clone()));
    (median(loss), median(noise))
}

/// Measures the large node's page times when idle and under load, and the overhead of watching.
fn large_node() -> (Duration, Duration, f64, f64) {
    let node = Node::start();
    let handled = Arc::new(AtomicU64::new(0));
    let handles = node.add(children(ACTORS, 0, &handled), ACTORS);
    let slowest = |pages: Vec<(&str, Duration)>| pages.into_iter().map(|(_, took)| took).max().unwrap_or_default();
    let idle = slowest(pages("idle", &ADDRESSES, |address| node.page(address)));
    for part in handles.chunks(handles.len().div_ceil(node::WORKERS)) {
        node.runtime.spawn(load(part.to_vec(), Arc::clone(&handled)));
    }
    // Wait until the journals are full, so that all periods are comparable.
    while handled.load(Ordering::Relaxed) < (ACTORS * 400) as u64 {
        std::thread::sleep(PAGE_EVERY);
    }
    let loaded = slowest(pages("loaded", &ADDRESSES, |address| node.page(address)));
    let (loss, noise) = watched(&node, &handled);
    node.stop();
    (idle, loaded, loss, noise)
}

/// The results of the `actors` step. The field `good` shows whether they meet their goals.
fn actors() -> Value {
    let one_thread = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let one_thread = one_thread.expect("failed to spawn a thread");
    let (small, large) =
        one_thread.block_on(async { (nanoseconds_per_message(0).await, nanoseconds_per_message(LARGE).await) });
    let costs = |(with, without): (f64, f64)| with - without;
    for (name, of) in [("a small state", small), ("a large state", large)] {
        let (with, without) = of;
        println!("{name}: a message takes {with:.0} ns with counters, {without:.0} without: {:.0} more", costs(of));
    }
    drop(one_thread);
    let (idle, loaded, loss, noise) = large_node();
    println!(
        "three browsers reduce message throughput by {:.2} %; two periods without browsers differ by {:.2} %",
        loss * 100.0,
        noise * 100.0
    );
    let good = costs(small) < NANOSECONDS_MAX && idle < PAGE_MAX && loss < LOSS_MAX;
    json!({
        "small_with_ns": small.0, "small_without_ns": small.1, "large_with_ns": large.0, "large_without_ns": large.1,
        "page_idle_ms": idle.as_secs_f64() * 1e3, "page_loaded_ms": loaded.as_secs_f64() * 1e3,
        "watched_loss": loss, "noise": noise, "good": good,
    })
}

fn main() -> ExitCode {
    arguments::run(&["actors", "workloads"], |steps, _| {
        let mut figures = if steps.contains(&"actors") { actors() } else { json!({ "good": true }) };
        if steps.contains(&"workloads") {
            for (address, took) in workloads::measure() {
                figures["workload_pages_ms"][address] = json!(took.as_secs_f64() * 1e3);
                if took >= PAGE_MAX {
                    figures["good"] = json!(false);
                }
            }
        }
        println!("{figures}");
        if figures["good"] == true { Ok(()) } else { Err("a goal was missed".to_owned()) }
    })
}
