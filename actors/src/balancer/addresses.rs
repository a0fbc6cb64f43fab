//! Tracks the addresses that a database node's name resolves to, and which of them responds.

use std::{io, net::SocketAddr, sync::Mutex, time::Duration};

use postroad_cluster::balancer::{database::settings::Settings, limits::LOOKUP_WAIT_SHARE};
use postroad_core::collect::StableSort;
use postroad_runtime::locks::lock;
use postroad_transport::network::{Pending, race::race};

/// Shared by the probes of one node, which may overlap.
pub(super) struct Addresses {
    listed: String,
    /// How long a probe waits for a better result when it already has a usable one. This applies to the resolver if
    /// addresses are already known, and to the preferred address if another address rejected the probe.
    grace: Duration,
    /// The number of unanswered probes during which other addresses are tried only after the current address fails.
    /// Changing the address closes the write connections, so a slow response alone must not trigger a change.
    tolerated_failures: u64,
    /// A lookup outlives the probe that started it, so that a hung resolver has only one query in flight.
    lookup: tokio::sync::Mutex<Option<Pending<Vec<SocketAddr>>>>,
    known: Mutex<ResolvedAddresses>,
}

#[derive(Default)]
struct ResolvedAddresses {
    all: Vec<SocketAddr>,
    /// The address that responded most recently.
    used: Option<SocketAddr>,
    /// The number of probes started since that response.
    failed_probes: u64,
    is_resolver_failing: bool,
}

impl Addresses {
    /// Tracks the addresses of the `host:port` in `listed`. `remembered` is the address at which the node responded
    /// during a previous run of the balancer.
    pub(super) fn new(listed: String, settings: &Settings, remembered: Option<SocketAddr>) -> Self {
        Self {
            listed,
            grace: Duration::from_millis(settings.timeout_ms) / LOOKUP_WAIT_SHARE,
            // The last probe before the node would be excluded tries all addresses.
            tolerated_failures: settings.unhealthy_after.saturating_sub(1).max(1),
            lookup: tokio::sync::Mutex::default(),
            known: Mutex::new(ResolvedAddresses {
                all: remembered.into_iter().collect(),
                ..ResolvedAddresses::default()
            }),
        }
    }

    /// Resolves the name again. If the resolver fails or hangs, the previous addresses are kept.
    ///
    /// # Errors
    /// Returns the resolver's error if no address is known.
    pub(super) async fn refresh<P: Future<Output = ()>>(
        &self,
        resolve: impl FnOnce(&str) -> Pending<Vec<SocketAddr>>,
        sleep: impl FnOnce(Duration) -> P,
    ) -> io::Result<()> {
        let looking = async {
            let mut lookup = self.lookup.lock().await;
            let found = lookup.get_or_insert_with(|| resolve(&self.listed)).await;
            *lookup = None;
            found
        };
        let is_known = !lock(&self.known).all.is_empty();
        let found = tokio::select! {
            biased;
            found = looking => found,
            () = async { sleep(self.grace).await }, if is_known => return Ok(()),
        };
        let mut known = lock(&self.known);
        let error = match found {
            Ok(all) if !all.is_empty() => {
                known.all = all;
                known.is_resolver_failing = false;
                return Ok(());
            }
            Ok(_) => io::Error::other(format!("{} does not resolve to an address", self.listed)),
            Err(error) => error,
        };
        if !is_known {
            return Err(error);
        }
        if !std::mem::replace(&mut known.is_resolver_failing, true) {
            tracing::warn!(%error, "cannot resolve {}; using its last known addresses", self.listed);
        }
        Ok(())
    }

    /// Runs `attempt` against the current address, and against the other addresses if the current one fails or has been
    /// unresponsive.
    ///
    /// A rejection from another address shows that the node is alive. However, the account may be allowed only at the
    /// preferred address, so that address gets more time and stays preferred.
    ///
    /// # Errors
    /// See [`race`].
    pub(super) async fn try_all<T, E, A, P>(
        &self,
        sleep: impl Fn(Duration) -> P,
        attempt: impl Fn(SocketAddr) -> A,
        is_refusal: fn(&T) -> bool,
    ) -> Result<T, Option<E>>
    where
        A: Future<Output = Result<T, E>>,
        P: Future<Output = ()>,
    {
        let (order, waits) = self.begin_probe();
        let pause = |delay| {
            let timer = (!waits).then(|| sleep(delay));
            async move {
                match timer {
                    Some(timer) => timer.await,
                    None => std::future::pending().await,
                }
            }
        };
        let preferred = order.first().copied();
        let sleep = &sleep;
        let attempt = |address: SocketAddr| {
            let running = attempt(address);
            async move {
                let done = running.await?;
                let is_usable = Some(address) == preferred || !is_refusal(&done);
                if !is_usable {
                    sleep(self.grace).await;
                }
                Ok::<_, E>((is_usable.then_some(address), done))
            }
        };
        let (used, done) = race(&order, pause, attempt).await?;
        if used.is_some() {
            let mut known = lock(&self.known);
            known.used = used;
            known.failed_probes = 0;
        }
        Ok(done)
    }

    /// Returns the order of attempts, and whether each attempt must wait for the previous one to fail.
    fn begin_probe(&self) -> (Vec<SocketAddr>, bool) {
        let mut known = lock(&self.known);
        let mut order = known.all.clone();
        order.stable_sort_by_key(|address| Some(*address) != known.used);
        known.failed_probes += 1;
        let waits = order.first().copied() == known.used && known.failed_probes <= self.tolerated_failures;
        (order, waits)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{sleep, timeout};

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Resolver {
        Gives(&'static [u16]),
        Fails,
        Hangs,
    }

    /// The response delays of ports 1 and 2 in milliseconds. `None` refuses the connection.
    type Delays = [Option<u64>; 2];

    const FAST: Option<u64> = Some(1);
    /// A port with this delay rejects the account.
    const DENIES: Option<u64> = Some(2);
    const LATE: Option<u64> = Some(300);
    const SLOW: Option<u64> = Some(900);
    const SILENT: Option<u64> = Some(60_000);

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    /// Runs one probe and returns the port that responded.
    async fn probe(addresses: &Addresses, resolver: Resolver, delays: Delays) -> Option<u16> {
        let resolve = |_: &str| -> Pending<Vec<SocketAddr>> {
            match resolver {
                Resolver::Gives(ports) => Box::pin(ready(Ok(ports.iter().copied().map(address).collect()))),
                Resolver::Fails => Box::pin(ready(Err(io::Error::other("no resolver")))),
                Resolver::Hangs => Box::pin(pending()),
            }
        };
        let attempt = |address: SocketAddr| async move {
            let delay = delays[usize::from(address.port()) - 1];
            sleep(Duration::from_millis(delay.ok_or(())?)).await;
            Ok::<_, ()>((address.port(), delay == DENIES))
        };
        let lookup_and_probe = async {
            addresses.refresh(resolve, sleep).await.ok()?;
            addresses.try_all(sleep, attempt, |(_, denies)| *denies).await.ok().map(|(port, _)| port)
        };
        timeout(Duration::from_secs(2), lookup_and_probe).await.ok().flatten()
    }

    #[tokio::test(start_paused = true)]
    async fn node_stays_reachable_despite_dns_and_address_failures() {
        use Resolver::{Fails, Gives, Hangs};
        let table = [
            ("nothing is known yet", Fails, [FAST, FAST], None),
            ("only the second responds, with a denial", Gives(&[1, 2]), [SILENT, DENIES], Some(2)),
            ("a denial does not select the address", Gives(&[1, 2]), [LATE, DENIES], Some(1)),
            ("the first is briefly down", Gives(&[1, 2]), [None, DENIES], Some(2)),
            ("it is tried again", Gives(&[1, 2]), [FAST, DENIES], Some(1)),
            ("the first stops responding", Gives(&[1, 2]), [SILENT, FAST], None),
            ("the first is still unresponsive", Gives(&[1, 2]), [SILENT, FAST], None),
            ("the first address drops packets", Gives(&[1, 2]), [SILENT, FAST], Some(2)),
            ("the current address is kept", Gives(&[1, 2]), [FAST, FAST], Some(2)),
            ("the current address is kept when slow", Gives(&[1, 2]), [FAST, SLOW], Some(2)),
            ("the resolver fails", Fails, [FAST, FAST], Some(2)),
            ("the resolver returns no address", Gives(&[]), [FAST, FAST], Some(2)),
            ("a first miss", Gives(&[1, 2]), [FAST, SILENT], None),
            ("a second miss", Gives(&[1, 2]), [FAST, SILENT], None),
            ("the third probe tries all addresses", Gives(&[1, 2]), [FAST, SILENT], Some(1)),
            ("a refused connection fails over immediately", Gives(&[1, 2]), [None, FAST], Some(2)),
            ("the DNS record changed", Gives(&[1]), [FAST, FAST], Some(1)),
            ("the resolver hangs", Hangs, [FAST, FAST], Some(1)),
            ("no concurrent lookups", Gives(&[2]), [FAST, FAST], Some(1)),
        ];
        let addresses = Addresses::new("db:1".into(), &Settings::default(), None);
        for (case, resolver, delays, expected) in table {
            assert_eq!(probe(&addresses, resolver, delays).await, expected, "{case}");
        }
        let restarted = Addresses::new("db:1".into(), &Settings::default(), Some(address(2)));
        assert_eq!(probe(&restarted, Fails, [FAST, FAST]).await, Some(2));
    }
}
