//! Connects to a name with several addresses using Happy Eyeballs (RFC 8305), so that an address that drops packets
//! delays the next attempt only briefly.

use std::{
    future::{Future, poll_fn},
    net::SocketAddr,
    pin::Pin,
    task::Poll,
    time::Duration,
};

/// How long an attempt runs before the next one starts in parallel. RFC 8305 recommends this value.
pub const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Starts `attempt` for each address in turn, and returns the first success. The other attempts are dropped.
///
/// The next attempt starts when one fails or when the `pause` future completes. `pause` sleeps for the given time on
/// the caller's clock. The caller must enforce an overall timeout.
///
/// # Errors
/// If all attempts fail, returns the error of the first address, which the resolver prefers. Returns `None` if there
/// are no addresses.
pub async fn race<T, E, A, P>(
    addresses: &[SocketAddr],
    mut pause: impl FnMut(Duration) -> P,
    mut attempt: impl FnMut(SocketAddr) -> A,
) -> Result<T, Option<E>>
where
    A: Future<Output = Result<T, E>>,
    P: Future<Output = ()>,
{
    // Most names have one address and many connections are short, so avoid the cost of a timer in that case.
    if let [only] = addresses {
        return attempt(*only).await.map_err(Some);
    }
    let mut waiting = alternate_families(addresses).into_iter().enumerate();
    let mut running: Vec<(usize, Pin<Box<A>>)> = Vec::new();
    let mut delay: Option<Pin<Box<P>>> = None;
    let mut first_error = None;
    poll_fn(|context| {
        loop {
            let is_due = delay.as_mut().is_none_or(|delay| delay.as_mut().poll(context).is_ready());
            if is_due {
                delay = None;
                if let Some((rank, address)) = waiting.next() {
                    running.push((rank, Box::pin(attempt(address))));
                    delay = Some(Box::pin(pause(ATTEMPT_DELAY)));
                    continue;
                }
            }
            let ended =
                running.iter_mut().enumerate().find_map(|(index, (_, attempt))| match attempt.as_mut().poll(context) {
                    Poll::Ready(result) => Some((index, result)),
                    Poll::Pending => None,
                });
            match ended {
                Some((_, Ok(done))) => return Poll::Ready(Ok(done)),
                Some((index, Err(error))) => {
                    if running.remove(index).0 == 0 {
                        first_error = Some(error);
                    }
                    delay = None;
                }
                None if running.is_empty() => return Poll::Ready(Err(first_error.take())),
                None => return Poll::Pending,
            }
        }
    })
    .await
}

/// Interleaves IPv4 and IPv6 addresses, keeping the resolver's order within each family. Hosts often have no
/// connectivity for one whole family.
fn alternate_families(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let prefers_v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let mut counts = [0_usize; 2];
    let mut ranked: Vec<_> = addresses
        .iter()
        .map(|address| {
            let family = usize::from(address.is_ipv4() != prefers_v4);
            counts[family] += 1;
            ((counts[family], family), *address)
        })
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Each address succeeds or fails after the given milliseconds. Returns the port of the chosen address and the
    /// elapsed time.
    async fn run(outcomes: &[(u64, bool)]) -> (Result<u16, Option<u16>>, u128) {
        let addresses: Vec<_> =
            (0..outcomes.len()).map(|port| SocketAddr::from(([10, 0, 0, 1], port as u16))).collect();
        let began = Instant::now();
        let result = race(&addresses, sleep, |address| async move {
            let (milliseconds, works) = outcomes[usize::from(address.port())];
            sleep(Duration::from_millis(milliseconds)).await;
            if works { Ok(address.port()) } else { Err(address.port()) }
        });
        (result.await, began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn first_address_to_connect_wins() {
        assert_eq!(run(&[]).await, (Err(None), 0));
        assert_eq!(run(&[(10, true), (1, true)]).await, (Ok(0), 10));
        assert_eq!(run(&[(60_000, true), (10, true)]).await, (Ok(1), 260));
        assert_eq!(run(&[(10, false), (10, true)]).await, (Ok(1), 20));
        assert_eq!(run(&[(400, true), (10, false)]).await, (Ok(0), 400));
        assert_eq!(run(&[(400, false), (10, false)]).await, (Err(Some(0)), 400));
    }

    #[test]
    fn address_families_are_interleaved() {
        let parse = |texts: [&str; 4]| texts.map(|text| text.parse::<SocketAddr>().unwrap());
        let resolved = parse(["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1"]);
        assert_eq!(alternate_families(&resolved), parse(["[::1]:1", "10.0.0.1:1", "[::2]:1", "[::3]:1"]));
    }
}
