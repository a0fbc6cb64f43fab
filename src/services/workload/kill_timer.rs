//! A kernel timer that kills this process. It fires even while the process is stopped by a signal or a debugger. If it
//! expires while the host is suspended, it fires immediately on resume.

use std::{io, time::Duration};

use nix::{
    sys::{
        signal::{SigEvent, SigevNotify, Signal},
        timer::{Expiration, Timer, TimerSetTimeFlags},
    },
    time::ClockId,
};
use postroad_core::time::MonotonicTime;

/// Dropping the timer cancels it.
pub(super) struct KillTimer(Timer);

impl KillTimer {
    /// Creates a disarmed timer.
    pub(super) fn new() -> io::Result<Self> {
        let kill = SigEvent::new(SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 });
        Ok(Self(Timer::new(ClockId::CLOCK_BOOTTIME, kill)?))
    }

    /// Sets the expiry time, replacing any earlier one.
    pub(super) fn set(&mut self, at: MonotonicTime) -> io::Result<()> {
        // Zero disarms the timer.
        let at = if at == MonotonicTime::NEVER { 0 } else { at.0.max(1) };
        Ok(self.0.set(Expiration::OneShot(Duration::from_nanos(at).into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}
