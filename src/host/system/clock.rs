//! The real clock, based on `CLOCK_BOOTTIME`. A single timerfd wakes all sleepers in order, even after a suspend.

use std::{
    collections::BTreeMap,
    fmt, io,
    os::fd::OwnedFd,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
    time::Duration,
};

use postroad_core::time::{Clock, MonotonicTime, Timer, WallTime};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};
use tokio::{io::unix::AsyncFd, task::JoinHandle};

use crate::output::errors::Failure;

/// A timer that fires this late shows that the process did not run. Peers tolerate a shorter pause.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// How long a pause counts as recent. By then, every connection has sent a packet and received the peer's response.
const PAUSE_RECENT: Duration = Duration::from_secs(5);

/// This host's clock, which is used to measure leases. Unlike `std::time::Instant` and tokio's timers, it keeps running
/// while the host is suspended.
#[derive(Clone)]
pub struct BootClock(Arc<TimerDriver>);

/// The sleepers and the task that wakes them. The task stops when the last clock and timer are dropped.
struct TimerDriver {
    sleepers: Arc<Sleepers>,
    driver: JoinHandle<()>,
}

struct Sleepers {
    timer: AsyncFd<OwnedFd>,
    queue: Mutex<Queue>,
}

struct Queue {
    /// Ordered by deadline, then by arrival.
    waiting: BTreeMap<(MonotonicTime, u64), Waker>,
    /// The number of the next sleeper.
    next: u64,
    /// The timerfd's current deadline. It is never later than the first entry of `waiting`.
    armed: MonotonicTime,
    /// When the last pause stops counting as recent.
    paused_until: MonotonicTime,
}

impl Queue {
    fn is_overdue(&self, now: MonotonicTime) -> bool {
        now.duration_since(self.armed) >= PAUSE_MIN
    }
}

impl BootClock {
    /// Starts the clock. Must be called within a tokio runtime that has I/O enabled.
    ///
    /// # Errors
    /// Fails if a timerfd cannot be created.
    pub fn start() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        let queue =
            Queue { waiting: BTreeMap::new(), next: 0, armed: MonotonicTime::NEVER, paused_until: MonotonicTime::ZERO };
        // The replacement is unsafe because some types can give up their descriptor, but an `OwnedFd` never does.
        #[allow(deprecated, reason = "safe for an OwnedFd, while the replacement needs an unsafe block")]
        let timer = AsyncFd::new(timer)?;
        let sleepers = Arc::new(Sleepers { timer, queue: Mutex::new(queue) });
        let driver = tokio::spawn(drive(Arc::clone(&sleepers)));
        Ok(Self(Arc::new(TimerDriver { sleepers, driver })))
    }
}

impl Clock for BootClock {
    fn now(&self) -> MonotonicTime {
        boot_now()
    }

    fn wall(&self) -> WallTime {
        let time = clock_gettime(ClockId::Realtime);
        WallTime((time.tv_sec.max(0) as u64).saturating_mul(1_000).saturating_add(time.tv_nsec as u64 / 1_000_000))
    }

    fn sleep_until(&self, deadline: MonotonicTime) -> Timer {
        Box::pin(Sleep { clock: Arc::clone(&self.0), deadline, number: None })
    }

    fn was_just_paused(&self) -> bool {
        let now = boot_now();
        let queue = self.0.sleepers.lock();
        // The caller may run before the task that wakes the sleepers.
        now < queue.paused_until || queue.is_overdue(now)
    }
}

impl fmt::Debug for BootClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BootClock").field("sleepers", &self.0.sleepers.lock().waiting.len()).finish()
    }
}

impl Drop for TimerDriver {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Returns the current time, for callers without a clock.
fn boot_now() -> MonotonicTime {
    let time = clock_gettime(ClockId::Boottime);
    MonotonicTime((time.tv_sec as u64).saturating_mul(1_000_000_000).saturating_add(time.tv_nsec as u64))
}

/// Reads the timerfd each time that it fires and wakes the sleepers that are due.
async fn drive(sleepers: Arc<Sleepers>) {
    loop {
        let Ok(mut ready) = sleepers.timer.readable().await else { return };
        let fired = ready.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut [0; 8])?));
        if fired.is_ok() {
            sleepers.wake_due();
        }
    }
}

impl Sleepers {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_due(&self) {
        let due = {
            let mut queue = self.lock();
            let now = boot_now();
            if queue.is_overdue(now) {
                queue.paused_until = now.saturating_add(PAUSE_RECENT);
            }
            let later = queue.waiting.split_off(&(MonotonicTime(now.0.saturating_add(1)), 0));
            let due = std::mem::replace(&mut queue.waiting, later);
            let first = queue.waiting.keys().next().map_or(MonotonicTime::NEVER, |(deadline, _)| *deadline);
            self.arm(&mut queue, first);
            due
        };
        for waker in due.into_values() {
            waker.wake();
        }
    }

    /// Arms the timerfd. A deadline in the past fires immediately.
    fn arm(&self, queue: &mut Queue, deadline: MonotonicTime) {
        queue.armed = deadline;
        if deadline == MonotonicTime::NEVER {
            return;
        }
        let at = Timespec {
            tv_sec: (deadline.0 / 1_000_000_000).cast_signed(),
            tv_nsec: (deadline.0 % 1_000_000_000).cast_signed(),
        };
        let once = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: at };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::ABSTIME, &once)
            .expect("our timerfd accepts any absolute time");
    }
}

/// One timer. It is in the queue from its first poll until it completes or is dropped.
struct Sleep {
    clock: Arc<TimerDriver>,
    deadline: MonotonicTime,
    number: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if boot_now() >= self.deadline {
            return Poll::Ready(());
        }
        let sleepers = Arc::clone(&self.clock.sleepers);
        let mut queue = sleepers.lock();
        let number = *self.number.get_or_insert_with(|| {
            queue.next += 1;
            queue.next
        });
        let replaced = queue.waiting.insert((self.deadline, number), context.waker().clone());
        if self.deadline < queue.armed {
            sleepers.arm(&mut queue, self.deadline);
        }
        drop(queue);
        // Drop the old waker only after releasing the lock. It may hold the last reference to a task whose own timers
        // lock the queue when they are dropped.
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let mut queue = self.clock.sleepers.lock();
            let removed = queue.waiting.remove(&(self.deadline, number));
            drop(queue);
            drop(removed);
        }
    }
}

/// Converts an error from starting the clock into a user-facing failure.
pub fn no_clock(error: impl std::fmt::Display) -> Failure {
    Failure::failed("NO_CLOCK", format!("could not create a timer: {error}"))
}
