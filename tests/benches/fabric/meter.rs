//! Measures pauses in flows, and separates them from pauses of the machine. A hypervisor occasionally stops a CPU for
//! tens of milliseconds. A real-time thread on each CPU detects this, because nothing else can delay its wakeup.

use std::{
    process::Command,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};

/// A sample is discarded if the machine paused for this long during it. The value is half of the tightest goal.
const PAUSE_MAX_US: u64 = 10_000;

/// How long the real-time threads sleep.
const SLEEP: Duration = Duration::from_millis(2);

/// The samples of one kind, in milliseconds.
#[derive(Default)]
pub(crate) struct Gaps {
    pub(crate) kept: Vec<f64>,
    /// The samples during which the machine paused, regardless of their length.
    pub(crate) left_out: Vec<f64>,
}

/// Samples the longest stall that a load generator sees.
pub(crate) struct Meter {
    gap_us: Arc<AtomicU64>,
    pause_us: Arc<AtomicU64>,
    /// How many samples of a kind may be discarded, so that the benchmark also finishes on a noisy machine.
    left_out_max: usize,
}

impl Meter {
    /// Creates a meter for a load that records its longest pause in `gap_us`.
    pub(crate) fn new(gap_us: Arc<AtomicU64>, left_out_max: usize) -> Self {
        let pause_us = Arc::new(AtomicU64::new(0));
        let allowed = sched_getaffinity(None).unwrap_or_default();
        if !(0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).all(|cpu| watch(cpu, Arc::downgrade(&pause_us))) {
            println!("real-time threads need root and chrt; without them, system pauses count as gaps");
        }
        Self { gap_us, pause_us, left_out_max }
    }

    /// Starts a sample.
    pub(crate) fn begin(&self) {
        self.gap_us.store(0, Ordering::Relaxed);
        self.pause_us.store(0, Ordering::Relaxed);
    }

    /// Finishes the sample after `duration`, and starts the next.
    pub(crate) async fn end_after(&self, duration: Duration, gaps: &mut Gaps) {
        tokio::time::sleep(duration).await;
        let gap_ms = self.gap_us.swap(0, Ordering::Relaxed) as f64 / 1e3;
        let has_paused = self.pause_us.swap(0, Ordering::Relaxed) >= PAUSE_MAX_US;
        let list =
            if has_paused && gaps.left_out.len() < self.left_out_max { &mut gaps.left_out } else { &mut gaps.kept };
        list.push(gap_ms);
    }
}

/// Records the longest pause of a CPU until `pause_us` is dropped. Returns false if real-time threads are not allowed.
fn watch(cpu: usize, pause_us: Weak<AtomicU64>) -> bool {
    let (started, has_started) = mpsc::channel();
    thread::spawn(move || {
        let mut only = CpuSet::new();
        only.set(cpu);
        let chrt = Command::new("chrt").args(["--fifo", "--pid", "1", &gettid().as_raw_nonzero().to_string()]).output();
        if !chrt.is_ok_and(|output| output.status.success()) || sched_setaffinity(None, &only).is_err() {
            return;
        }
        let _ = started.send(());
        while let Some(pause_us) = pause_us.upgrade() {
            let began = Instant::now();
            thread::sleep(SLEEP);
            pause_us.fetch_max(began.elapsed().saturating_sub(SLEEP).as_micros() as u64, Ordering::Relaxed);
        }
    });
    has_started.recv().is_ok()
}
