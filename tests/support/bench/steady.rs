//! Detects CPU steal time during a benchmark step, and repeats the step if the machine was too busy.

use std::fs;

/// A step is repeated if steal time exceeds this fraction of the machine's CPU time.
const STEAL_MAX: f64 = 0.05;

/// The maximum number of attempts. After that, the last results are used with a warning.
const ATTEMPTS: u32 = 4;

/// The results of a step, and the steal time while it ran.
#[derive(Clone, Copy, Debug)]
pub struct Steady<T> {
    /// What the step measured.
    pub value: T,
    /// The fraction of the machine's CPU time that the hypervisor gave to other guests.
    pub steal: f64,
}

/// CPU time of the whole machine in `/proc/stat`, in hundredths of a second.
#[derive(Clone, Copy)]
struct Machine {
    total: u64,
    steal: u64,
}

impl Machine {
    fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").expect("failed to read /proc/stat");
        let fields = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
        // Guest time is already included in user time.
        let fields: Vec<u64> = fields.take(8).map(|field| field.parse().unwrap_or(0)).collect();
        Self { total: fields.iter().sum(), steal: fields.get(7).copied().unwrap_or(0) }
    }
}

/// Measures a step, and repeats it if the steal time was too high.
pub fn steady<T>(what: &str, mut step: impl FnMut() -> Result<T, String>) -> Result<Steady<T>, String> {
    let mut attempt = 1;
    loop {
        let before = Machine::now();
        let value = step().map_err(|reason| format!("{what}: {reason}"))?;
        let after = Machine::now();
        let total = after.total.saturating_sub(before.total).max(1) as f64;
        let steal = after.steal.saturating_sub(before.steal) as f64 / total;
        if steal <= STEAL_MAX || attempt == ATTEMPTS {
            if steal > STEAL_MAX {
                eprintln!("{what}: CPU steal was {:.0} % in every attempt; the result is unreliable", steal * 100.0);
            }
            return Ok(Steady { value, steal });
        }
        attempt += 1;
    }
}
