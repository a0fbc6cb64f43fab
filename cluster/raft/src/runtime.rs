//! The async runtime for openraft, which provides tasks, timers and random numbers.
//!
//! Production and the simulation use the same runtime. The simulation only seeds the random generator and pauses
//! tokio's clock.

use std::{
    cell::RefCell,
    future::Future,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot};
use postroad_core::time::Entropy;
use rand::{SeedableRng, rngs::StdRng};

use crate::watch::Watch;

thread_local! {
    /// openraft gets its generator from a static function, so only a thread-local can keep simulation runs apart.
    static GENERATOR: RefCell<Option<StdRng>> = const { RefCell::new(None) };
}

static ENTROPY: OnceLock<Arc<dyn Entropy>> = OnceLock::new();

/// Seeds this thread's generator. A simulation run calls this first on its thread. Other threads are seeded from the
/// entropy source that was passed to the first [`crate::Consensus`] in the process.
pub fn seed(seed: u64) {
    GENERATOR.with_borrow_mut(|generator| *generator = Some(StdRng::seed_from_u64(seed)));
}

/// Stores the entropy source, so that any thread can seed its generator on demand.
pub(crate) fn prepare(entropy: &Arc<dyn Entropy>) {
    let seeded = GENERATOR.with_borrow(Option::is_some);
    if !seeded {
        ENTROPY.get_or_init(|| Arc::clone(entropy));
    }
}

fn from_entropy() -> StdRng {
    let entropy = ENTROPY.get().expect("the entropy source is set before openraft starts");
    let mut seed = [0; 32];
    entropy.fill(&mut seed);
    StdRng::from_seed(seed)
}

/// The tokio runtime with our own random generator and watch channel.
#[derive(Debug)]
pub(crate) struct Runtime;

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = TokioMpsc;
    type Oneshot = TokioOneshot;
    type Watch = Watch;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        openraft_rt_tokio::TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: TokioInstant, future: F) -> Self::Timeout<R, F> {
        openraft_rt_tokio::TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> StdRng {
        GENERATOR.with_borrow_mut(|generator| StdRng::from_rng(generator.get_or_insert_with(from_entropy)))
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime with only timers needs no system resources")
            .block_on(future)
    }

    /// Runs `work` inline. Other threads would make the order nondeterministic, and none of our work blocks for long.
    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Ok(work()))
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    fn draws() -> Vec<u64> {
        (0..4).map(|_| Runtime::thread_rng().random()).collect()
    }

    #[test]
    fn random_numbers_are_deterministic_per_seed() {
        seed(7);
        let first = draws();
        seed(7);
        assert_eq!(draws(), first);
        seed(8);
        assert_ne!(draws(), first);
        assert_ne!(first[0], first[1]);
    }
}
