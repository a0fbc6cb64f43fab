//! The async runtime for quinn. It is tokio, with drivers that let every ready task write before they send, and that
//! batch their sends to one address.
//!
//! The first flow that has data wakes its circuit's driver. tokio would run the driver next, so each flow's few bytes
//! would get their own packet, and the per-packet cost exceeds the cost of the content.

use std::{
    future::Future,
    io,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Instant,
};

use postroad_cluster::limits::DRIVER_TURNS;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use tokio::{runtime::Handle, task::yield_now};

use crate::{flow::messages, node_socket::batching};

/// The maximum number of times that a driver yields before it sends. Each yield costs one poll of the sockets, but lets
/// a packet fill further.
const DRIVER_YIELDS_MAX: u8 = 4;

/// A tokio runtime for quinn whose drivers yield each time they are woken.
///
/// Drivers always run on their endpoint's runtime, regardless of which task dials. A driver on a different runtime from
/// its socket would need a cross-thread wakeup for every packet.
#[derive(Clone, Debug)]
pub(crate) struct DriverRuntime(Handle);

impl DriverRuntime {
    /// Uses the current tokio runtime.
    pub(crate) fn current() -> Self {
        Self(Handle::current())
    }
}

impl Runtime for DriverRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let _entered = self.0.enter();
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, driver: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(Driver { future: driver, yields: 0, messages: 0, wakeup: Arc::default(), waker: None });
    }

    #[allow(clippy::disallowed_types, reason = "quinn's trait names it; this node's sockets are ports and come ready")]
    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// The driver is asleep, so wakeups are passed to its task.
const ASLEEP: u8 = 0;
/// The driver is running.
const RUNS: u8 = 1;
/// The driver is running and has been woken again, usually by itself because it has more to send.
const RUNS_AGAIN: u8 = 2;

/// The waker that a driver is polled with.
#[derive(Debug, Default)]
struct Wakeup {
    state: AtomicU8,
    task: Mutex<Option<Waker>>,
}

impl Wakeup {
    /// Marks the driver as running in the task with this waker.
    fn begin(&self, task: &Waker) {
        let mut known = self.task.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *known {
            Some(known) => known.clone_from(task),
            none => *none = Some(task.clone()),
        }
        drop(known);
        self.state.store(RUNS, Ordering::Release);
    }

    /// Returns whether the driver was woken during its last poll, and leaves it marked as running.
    fn woken(&self) -> bool {
        self.state.swap(RUNS, Ordering::AcqRel) == RUNS_AGAIN
    }

    /// Marks the driver as asleep, and returns whether it was woken before that.
    fn end(&self) -> bool {
        self.state.swap(ASLEEP, Ordering::AcqRel) == RUNS_AGAIN
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let again =
            self.state.try_update(Ordering::AcqRel, Ordering::Acquire, |state| (state != ASLEEP).then_some(RUNS_AGAIN));
        if again.is_err() {
            let task = self.task.lock().unwrap_or_else(PoisonError::into_inner).clone();
            if let Some(task) = task {
                task.wake();
            }
        }
    }
}

/// A driver that runs after all tasks that were ready when it was woken. It keeps yielding while flows are still
/// sending.
struct Driver {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// How many times the driver has yielded since it was woken, and the value of [`messages::count`] at the last
    /// yield.
    yields: u8,
    messages: u32,
    wakeup: Arc<Wakeup>,
    waker: Option<Waker>,
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let has_more = std::mem::replace(&mut self.messages, messages::count()) != messages::count();
        if self.yields == 0 || has_more && self.yields < DRIVER_YIELDS_MAX {
            self.yields += 1;
            // Polling `yield_now` once asks the runtime to resume this task when no other task is ready.
            return pin!(yield_now()).poll(context);
        }
        self.yields = 0;
        self.wakeup.begin(context.waker());
        let wakeup = Arc::clone(&self.wakeup);
        let waker = self.waker.get_or_insert_with(|| Waker::from(wakeup)).clone();
        let ended = batching::run_batched(|| self.run(&mut Context::from_waker(&waker)));
        if self.wakeup.end() {
            context.waker().wake_by_ref();
        }
        ended
    }
}

impl Driver {
    /// Polls the driver until it is idle, up to a few times. A wakeup during the last poll is handled later.
    fn run(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for turn in 1.. {
            if self.future.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            if turn == DRIVER_TURNS || !self.wakeup.woken() {
                break;
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, sync::atomic::AtomicUsize, time::Duration};

    use tokio::{sync::oneshot, time::timeout};

    use super::*;

    /// Only a failing test waits this long. A busy machine can pause a thread for several seconds.
    const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

    /// A driver that counts its polls in `turns`, wakes itself after each one, and finishes after the given number.
    fn restless(
        turns: &Arc<AtomicUsize>,
        last: usize,
        done: oneshot::Sender<()>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let turns = Arc::clone(turns);
        Box::pin(async move {
            poll_fn(|context| {
                context.waker().wake_by_ref();
                if turns.fetch_add(1, Ordering::Relaxed) + 1 == last { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            let _ = done.send(());
        })
    }

    #[tokio::test]
    async fn driver_with_pending_work_is_polled_again() {
        for last in 1..=4 * DRIVER_TURNS {
            let turns = Arc::default();
            let (done, ended) = oneshot::channel();
            DriverRuntime::current().spawn(restless(&turns, last, done));
            timeout(WAIT_TIMEOUT, ended).await.expect("no wake is lost").unwrap();
            assert_eq!(turns.load(Ordering::Relaxed), last);
        }
    }

    #[tokio::test]
    async fn ready_tasks_run_before_the_driver() {
        let turns = Arc::new(AtomicUsize::new(0));
        let (done, ended) = oneshot::channel();
        DriverRuntime::current().spawn(restless(&turns, 1, done));
        let seen: Vec<_> = (0..10)
            .map(|_| Arc::clone(&turns))
            .map(|turns| tokio::spawn(async move { turns.load(Ordering::Relaxed) }))
            .collect();
        for seen in seen {
            assert_eq!(seen.await.unwrap(), 0, "the driver ran before a task that was ready");
        }
        ended.await.unwrap();
    }

    #[test]
    fn driver_yields_only_while_messages_arrive_and_up_to_a_limit() {
        for (sent, yields) in [(0, 1), (1, 1), (2, 2), (100, DRIVER_YIELDS_MAX)] {
            let future = Box::pin(std::future::ready(()));
            let mut driver = pin!(Driver { future, yields: 0, messages: 0, wakeup: Arc::default(), waker: None });
            let ran_after = (0..100).find(|poll| {
                if *poll < sent {
                    messages::note(1);
                }
                driver.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
            });
            assert_eq!(ran_after, Some(yields), "{sent} messages");
        }
    }

    // A node's actors dial from their own runtime, but the connection drivers must run on the runtime that handles the
    // packets.
    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "of the two runtimes that this is about, one needs a thread")]
    async fn a_driver_stays_on_the_runtime_of_its_endpoint() {
        let (sender, receiver) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let io_thread = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                sender.send((DriverRuntime::current(), Handle::current().id())).expect("the test is waiting");
                ended.await.unwrap();
            });
        });
        let (drivers, there) = receiver.await.unwrap();
        let (done, told) = oneshot::channel();
        let mut timer = drivers.new_timer(drivers.now() + Duration::from_millis(1));
        drivers.spawn(Box::pin(async move {
            poll_fn(|context| timer.as_mut().poll(context)).await;
            let _ = done.send(Handle::current().id());
        }));
        let ran = timeout(WAIT_TIMEOUT, told).await.expect("the driver's timer should fire").unwrap();
        assert_eq!(ran, there);
        assert_ne!(ran, Handle::current().id());
        end.send(()).unwrap();
        io_thread.await.unwrap();
    }

    #[tokio::test]
    async fn external_wake_reaches_a_sleeping_driver() {
        let (tell, told) = oneshot::channel();
        let (done, ended) = oneshot::channel();
        DriverRuntime::current().spawn(Box::pin(async move {
            let _ = told.await;
            let _ = done.send(());
        }));
        tokio::time::sleep(Duration::from_millis(5)).await;
        tell.send(()).unwrap();
        timeout(WAIT_TIMEOUT, ended).await.expect("the wake arrives").unwrap();
    }
}
