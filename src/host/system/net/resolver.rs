//! Resolves the names of other nodes and of link targets, and keeps them reachable while the resolver is slow or down.
//!
//! Every call asks the system's resolver, so a changed record takes effect immediately. A name's last addresses are
//! used only if the resolver gives no answer, as in RFC 8767. A lookup holds a thread until the resolver gives up, so
//! concurrent calls for one name share a lookup.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{Arc, LazyLock, Mutex},
    time::Duration,
};

use postroad_runtime::locks::lock;
use tokio::{
    sync::{Semaphore, watch},
    task::spawn_blocking,
    time::{Instant, timeout, timeout_at},
};

/// How long a lookup may take before the last addresses are used. A working resolver rarely needs this long, and the
/// system's resolver waits 5 s for a lost query.
const SLOW_AFTER: Duration = Duration::from_millis(500);

/// For this long after a lookup went unanswered, calls do not wait for the next lookup.
const OUTAGE_MEMORY: Duration = Duration::from_secs(30);

/// The limit on concurrent lookups. It is a quarter of tokio's 512 blocking threads, which disk access needs too.
const LOOKUPS_MAX: usize = 128;

/// How often a lookup that may not have a thread yet asks for one.
const THREAD_RETRY: Duration = Duration::from_secs(2);

/// The limit on remembered names, which exceeds a node's relays and links. Beyond it, the oldest answer is forgotten.
const NAMES_MAX: usize = 4_096;

/// The texts of `EAI_AGAIN` in glibc and in musl. The standard library does not expose the code.
const UNANSWERED_TEXTS: [&str; 2] = ["Temporary failure in name resolution", "Try again"];

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;
type Outcome = Result<Vec<SocketAddr>, Arc<io::Error>>;

pub(super) static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(Box::new(|name| Ok(name.to_socket_addrs()?.collect()))));

pub(super) struct Resolver {
    lookup: Box<Lookup>,
    threads: Semaphore,
    names: Mutex<Names>,
}

#[derive(Default)]
struct Names {
    running: BTreeMap<String, Running>,
    known: BTreeMap<String, Known>,
}

#[derive(Clone)]
struct Running {
    started: Instant,
    outcome: watch::Receiver<Option<Outcome>>,
}

/// The last answer for a name.
#[derive(Clone)]
struct Known {
    addresses: Vec<SocketAddr>,
    answered_at: Instant,
    /// When the last lookup ended, if it went unanswered.
    failed_at: Option<Instant>,
}

/// Whether the resolver gave no answer, as opposed to answering that the name does not exist. An OS error means that
/// the query could not be sent, for example because no file descriptor was free.
fn is_unanswered(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || UNANSWERED_TEXTS.iter().any(|text| error.to_string().ends_with(text))
}

impl Resolver {
    fn new(lookup: Box<Lookup>) -> Arc<Self> {
        Arc::new(Self { lookup, threads: Semaphore::new(LOOKUPS_MAX), names: Mutex::default() })
    }

    /// Resolves `host:port`.
    pub(super) async fn resolve(self: &Arc<Self>, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let known = lock(&self.names).known.get(name).cloned();
        let Running { started, mut outcome } = self.join_lookup(name);
        let finished = async move {
            let outcome = outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
            outcome.unwrap_or_else(|| Err(Arc::new(io::Error::other("the lookup was canceled"))))
        };
        let outcome = match known {
            None => finished.await,
            Some(known) if known.failed_at.is_some_and(|at| at.elapsed() < OUTAGE_MEMORY) => Ok(known.addresses),
            Some(known) => match timeout_at(started + SLOW_AFTER, finished).await {
                Ok(Err(error)) if is_unanswered(&error) => Ok(known.addresses),
                Ok(outcome) => outcome,
                Err(_) => Ok(known.addresses),
            },
        };
        outcome.map_err(|error| io::Error::new(error.kind(), error))
    }

    /// Returns the running lookup for a name, and starts one if there is none. It continues if its callers leave.
    fn join_lookup(self: &Arc<Self>, name: &str) -> Running {
        let mut names = lock(&self.names);
        // A closed channel belongs to a task whose runtime has shut down.
        if let Some(running) = names.running.get(name).filter(|running| running.outcome.has_changed().is_ok()) {
            return running.clone();
        }
        let (sender, outcome) = watch::channel(None);
        let running = Running { started: Instant::now(), outcome };
        names.running.insert(name.to_owned(), running.clone());
        drop(names);
        let resolver = Arc::clone(self);
        let name = name.to_owned();
        tokio::spawn(async move {
            let outcome = resolver.look_up(name.clone()).await.map_err(Arc::new);
            resolver.record(&name, &outcome);
            sender.send_replace(Some(outcome));
        });
        running
    }

    async fn look_up(self: &Arc<Self>, name: String) -> io::Result<Vec<SocketAddr>> {
        let _thread = self.threads.acquire().await.map_err(io::Error::other)?;
        let resolver = Arc::clone(self);
        let mut lookup = spawn_blocking(move || (resolver.lookup)(&name));
        loop {
            match timeout(THREAD_RETRY, &mut lookup).await {
                Ok(finished) => return finished?,
                // At the process's thread limit, tokio queues the lookup until another call manages to start a thread.
                Err(_) => drop(spawn_blocking(|| {})),
            }
        }
    }

    fn record(&self, name: &str, outcome: &Outcome) {
        let now = Instant::now();
        let mut names = lock(&self.names);
        names.running.remove(name);
        let known = &mut names.known;
        match outcome {
            Ok(addresses) => {
                let entry = Known { addresses: addresses.clone(), answered_at: now, failed_at: None };
                known.insert(name.to_owned(), entry);
                if known.len() > NAMES_MAX {
                    let oldest = known.values().map(|known| known.answered_at).min();
                    known.retain(|_, known| Some(known.answered_at) != oldest);
                }
            }
            Err(error) if is_unanswered(error) => {
                if known.get_mut(name).is_some_and(|known| known.failed_at.replace(now).is_none()) {
                    tracing::warn!(%error, "using the last known addresses of {name}, because DNS is not responding");
                }
            }
            Err(_) => drop(known.remove(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use tokio::{task::JoinSet, time::sleep};

    use super::*;

    const NAME: &str = "db.test:5432";

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([192, 0, 2, host], 5_432))]
    }

    /// A resolver whose lookups of [`NAME`] block until the test supplies a result. Other names resolve immediately.
    fn scripted() -> (Arc<Resolver>, Sender<io::Result<Vec<SocketAddr>>>) {
        let (results, next) = channel();
        let next = Mutex::new(next);
        let lookup = move |name: &str| {
            if name == NAME { lock(&next).recv().map_err(io::Error::other)? } else { Ok(at(9)) }
        };
        (Resolver::new(Box::new(lookup)), results)
    }

    async fn finish_lookups(resolver: &Resolver) {
        let finished = async {
            while !lock(&resolver.names).running.is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_mins(1), finished).await.unwrap();
    }

    #[tokio::test]
    async fn hung_resolver_holds_one_thread_per_name_and_known_names_stay_usable() {
        let (resolver, results) = scripted();
        results.send(Ok(at(1))).unwrap();
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(1));

        let mut connections = JoinSet::new();
        for _ in 0..1_000 {
            let resolver = Arc::clone(&resolver);
            connections.spawn(async move { resolver.resolve(NAME).await.unwrap() });
        }
        assert_eq!(connections.join_all().await, vec![at(1); 1_000]);
        assert_eq!(resolver.threads.available_permits(), LOOKUPS_MAX - 1);
        assert_eq!(resolver.resolve("other.test:1").await.unwrap(), at(9));

        results.send(Ok(at(2))).unwrap();
        finish_lookups(&resolver).await;
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(2), "a late response should be cached");
    }

    #[tokio::test(start_paused = true)]
    async fn last_addresses_replace_a_missing_answer_but_not_a_negative_one() {
        let (resolver, results) = scripted();
        let failure = |text: &str| Err(io::Error::other(format!("failed to lookup address information: {text}")));
        for (what, result, expected) in [
            ("never resolved", failure(UNANSWERED_TEXTS[0]), None),
            ("an answer", Ok(at(1)), Some(at(1))),
            ("a changed record", Ok(at(2)), Some(at(2))),
            ("no answer", failure(UNANSWERED_TEXTS[0]), Some(at(2))),
            ("no descriptor", Err(io::Error::from_raw_os_error(libc::EMFILE)), Some(at(2))),
            ("the first answer arrives in the background", Ok(at(3)), Some(at(2))),
            ("recovered", Ok(at(4)), Some(at(4))),
            ("a deleted record", failure("Name or service not known"), None),
            ("stays deleted", failure(UNANSWERED_TEXTS[1]), None),
        ] {
            results.send(result).unwrap();
            assert_eq!(resolver.resolve(NAME).await.ok(), expected, "{what}");
            finish_lookups(&resolver).await;
        }
    }
}
