//! The demo's measurements, their JSON form, and the check of whether the run passed.

use std::{fmt::Write as _, time::Duration};

use postroad_host::output::errors::Failure;
use serde_json::{Value, json};

use super::{
    takeover::Takeover,
    traffic::{Fault, Transfer},
};

/// The longest stall that is allowed.
pub const STALL_MAX: Duration = Duration::from_secs(5);
/// The maximum number of faults that are shown. Any further faults have the same cause.
const FAULTS_SHOWN: usize = 5;

/// The killing of a relay, and its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The relay that was killed.
    pub relay: String,
    /// Its process id.
    pub pid: u32,
    /// The flows that it carried.
    pub flows: u64,
    /// The relay that took over.
    pub moved_to: Option<String>,
    /// The longest pause of any flow, from just before the kill until the relay was ready again.
    pub stall: Duration,
    /// How long after the kill the relay was ready again.
    pub back_after: Duration,
}

impl Event {
    fn json(&self) -> Value {
        json!({
            "relay": self.relay,
            "pid": self.pid,
            "signal": "SIGKILL",
            "flows": self.flows,
            "moved_to": self.moved_to,
            "longest_stall_ms": milliseconds(self.stall),
            "back_after_ms": milliseconds(self.back_after),
        })
    }
}

/// One direction of the transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Direction {
    /// Bytes that were sent.
    pub bytes: u64,
    /// Bytes that have arrived.
    pub received: u64,
    /// The hash at the sender, or `None` if the sender did not finish.
    pub sent_sha256: Option<String>,
    /// The hash at the receiver.
    pub received_sha256: Option<String>,
    /// Whether both hashes are known and equal.
    pub equal: bool,
}

impl Direction {
    /// The result of a transfer.
    pub fn of(transfer: &Transfer) -> Self {
        Self {
            bytes: transfer.bytes,
            received: transfer.received.load(std::sync::atomic::Ordering::Relaxed),
            sent_sha256: transfer.sent_hash.get().map(hexadecimal),
            received_sha256: transfer.received_hash.get().map(hexadecimal),
            equal: transfer.is_equal(),
        }
    }

    fn json(&self) -> Value {
        json!({
            "bytes": self.bytes,
            "received": self.received,
            "sent_sha256": self.sent_sha256,
            "received_sha256": self.received_sha256,
            "equal": self.equal,
        })
    }
}

/// A relay's drain under load, and its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drained {
    pub relay: String,
    /// The flows that it carried.
    pub flows: u64,
    /// The relay that took over.
    pub moved_to: Option<String>,
    /// The longest pause of any flow during and just after the drain, including the normal interval between messages.
    pub gap: Duration,
    /// How long the drain took.
    pub took: Duration,
}

impl Drained {
    fn json(&self) -> Value {
        json!({
            "relay": self.relay,
            "flows": self.flows,
            "moved_to": self.moved_to,
            "longest_gap_ms": milliseconds(self.gap),
            "took_ms": milliseconds(self.took),
        })
    }
}

/// A reload of both ends of the link under load, and its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reloaded {
    /// The sockets that the new processes took over; each flow has two.
    pub kept: u64,
    /// The sockets that were reset when the old processes exited.
    pub reset: u64,
    /// The longest pause of any flow during the reload, including the normal interval between messages.
    pub gap: Duration,
    /// How long it took until both new processes were ready.
    pub took: Duration,
}

impl Reloaded {
    fn json(&self) -> Value {
        json!({
            "kept": self.kept,
            "reset": self.reset,
            "longest_gap_ms": milliseconds(self.gap),
            "took_ms": milliseconds(self.took),
        })
    }
}

/// All results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// From the consumer to the target.
    pub upload: Direction,
    /// From the target to the consumer.
    pub download: Direction,
    /// How long both took, in parallel.
    pub transfer_took: Duration,
    /// The number of flows of small messages.
    pub chatty_flows: u64,
    /// The number of replies on those flows.
    pub answers: u64,
    /// The number of all flows, including the transfers.
    pub flows: u64,
    /// Flows that ended by an end of file in both directions, without a reset.
    pub clean_ends: u64,
    /// What went wrong.
    pub faults: Vec<Fault>,
    /// The relay kills.
    pub events: Vec<Event>,
    pub drains: Vec<Drained>,
    pub reloads: Vec<Reloaded>,
    /// How long it took to reach a verdict on the server that was blocked from one zone.
    pub blocked: Option<Duration>,
    /// What the client of a workload noticed when its node was killed.
    pub takeover: Option<Takeover>,
    /// The longest pause of any flow during the whole run.
    pub longest_stall: Duration,
    /// How long everything took.
    pub took: Duration,
}

impl Report {
    /// Returns the results as JSON. `place` describes the demo's directory and nodes.
    pub fn json(&self, place: &Value) -> Value {
        json!({
            "ok": self.verdict().is_ok(),
            "seconds": self.took.as_secs_f64(),
            "transfer": {
                "seconds": self.transfer_took.as_secs_f64(),
                "upload": self.upload.json(),
                "download": self.download.json(),
            },
            "chatty": { "flows": self.chatty_flows, "answers": self.answers },
            "endings": { "flows": self.flows, "clean": self.clean_ends },
            "events": self.events.iter().map(Event::json).collect::<Vec<_>>(),
            "drains": self.drains.iter().map(Drained::json).collect::<Vec<_>>(),
            "reloads": self.reloads.iter().map(Reloaded::json).collect::<Vec<_>>(),
            "blocked": self.blocked.map(|took| json!({ "verdict_after_ms": milliseconds(took) })),
            "takeover": self.takeover.as_ref().map(|takeover| json!({
                "from": takeover.from,
                "to": takeover.to,
                "longest_answer_ms": milliseconds(takeover.longest),
                "answers": takeover.answers,
                "lost": takeover.lost,
            })),
            "longest_stall_ms": milliseconds(self.longest_stall),
            "longest_stall_allowed_ms": milliseconds(STALL_MAX),
            "faults": self.faults.iter().map(Fault::message).collect::<Vec<_>>(),
            "place": place,
        })
    }

    /// Checks that all bytes arrived intact, all flows closed cleanly, and no flow stalled for too long.
    ///
    /// # Errors
    /// Returns the most serious problem.
    pub fn verdict(&self) -> Result<(), Failure> {
        self.check_delivery()?;
        if self.longest_stall > STALL_MAX {
            let found = milliseconds(self.longest_stall);
            let allowed = milliseconds(STALL_MAX);
            let message = format!("a flow stalled for {found} ms, but the limit is {allowed} ms");
            return Err(Failure::failed("DEMO_STALLED", message));
        }
        Ok(())
    }

    /// Checks that all bytes arrived intact and all flows closed cleanly. A busy machine can cause a stall, but not
    /// these faults.
    pub(super) fn check_delivery(&self) -> Result<(), Failure> {
        let summarize = |wanted: fn(&Fault) -> bool| {
            let messages: Vec<&str> = self.faults.iter().filter(|fault| wanted(fault)).map(Fault::message).collect();
            let more = messages.len().saturating_sub(FAULTS_SHOWN);
            let more = if more > 0 { format!("; and {more} more") } else { String::new() };
            messages[..messages.len().min(FAULTS_SHOWN)].join("; ") + &more
        };
        let bytes = summarize(|fault| matches!(fault, Fault::Bytes(_)));
        if !bytes.is_empty() {
            return Err(Failure::failed("DEMO_BYTES_WRONG", bytes));
        }
        let endings = summarize(|fault| matches!(fault, Fault::Ending(_)));
        if !endings.is_empty() {
            return Err(Failure::failed("DEMO_ENDINGS_WRONG", endings));
        }
        for (direction, which) in [(&self.upload, "to"), (&self.download, "from")] {
            if direction.bytes > 0 && !direction.equal {
                let message = format!(
                    "hash mismatch in the transfer {which} the target: received {} of {} bytes",
                    direction.received, direction.bytes
                );
                return Err(Failure::failed("DEMO_BYTES_WRONG", message));
            }
        }
        if self.clean_ends != self.flows {
            let message = format!("only {} of {} flows closed cleanly", self.clean_ends, self.flows);
            return Err(Failure::failed("DEMO_ENDINGS_WRONG", message));
        }
        Ok(())
    }
}

/// A duration in whole milliseconds.
pub fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

fn hexadecimal(hash: &[u8; 32]) -> String {
    hash.iter().fold(String::with_capacity(64), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Report {
        let direction = Direction {
            bytes: 9,
            received: 9,
            sent_sha256: Some(hexadecimal(&[0xa0; 32])),
            received_sha256: Some(hexadecimal(&[0xa0; 32])),
            equal: true,
        };
        Report {
            upload: direction.clone(),
            download: direction,
            transfer_took: Duration::from_secs(2),
            chatty_flows: 1,
            answers: 40,
            flows: 3,
            clean_ends: 3,
            faults: Vec::new(),
            events: Vec::new(),
            drains: Vec::new(),
            reloads: Vec::new(),
            blocked: None,
            takeover: None,
            longest_stall: STALL_MAX,
            took: Duration::from_secs(30),
        }
    }

    fn code(change: impl FnOnce(&mut Report)) -> Option<String> {
        let mut report = good();
        change(&mut report);
        report.verdict().err().map(|failure| failure.code.into_owned())
    }

    #[test]
    fn fails_on_corrupt_bytes_unclean_closes_or_stalls() {
        assert_eq!(code(|_| {}), None);
        assert_eq!(code(|report| report.download.equal = false).as_deref(), Some("DEMO_BYTES_WRONG"));
        assert_eq!(code(|report| report.clean_ends = 2).as_deref(), Some("DEMO_ENDINGS_WRONG"));
        assert_eq!(code(|report| report.longest_stall += Duration::from_millis(1)).as_deref(), Some("DEMO_STALLED"));
        assert_eq!(
            code(|report| report.faults.push(Fault::Ending("reset".into()))).as_deref(),
            Some("DEMO_ENDINGS_WRONG")
        );
        let both =
            |report: &mut Report| report.faults = vec![Fault::Ending("reset".into()), Fault::Bytes("lost".into())];
        assert_eq!(code(both).as_deref(), Some("DEMO_BYTES_WRONG"));
        let none = |report: &mut Report| {
            report.upload = Direction { bytes: 0, received: 0, sent_sha256: None, received_sha256: None, equal: false };
        };
        assert_eq!(code(none), None, "no transfer was requested");
    }

    #[test]
    fn a_long_stall_fails_the_verdict_but_not_the_delivery() {
        let mut report = good();
        report.longest_stall = 2 * STALL_MAX;
        assert!(report.check_delivery().is_ok());
        assert_eq!(report.json(&Value::Null)["ok"], false);
        report.clean_ends -= 1;
        assert_eq!(report.check_delivery().unwrap_err().code, "DEMO_ENDINGS_WRONG");
    }

    #[test]
    fn truncates_long_fault_list_with_a_count() {
        let mut report = good();
        report.faults = (0..9).map(|number| Fault::Ending(format!("flow {number}"))).collect();
        let message = report.verdict().unwrap_err().message;
        assert!(message.contains("flow 4; and 4 more") && !message.contains("flow 5"), "{message}");
    }

    #[test]
    fn json_report_includes_measurements() {
        let json = good().json(&json!({ "directory": "d" }));
        assert_eq!((json["ok"].as_bool(), json["endings"]["clean"].as_u64()), (Some(true), Some(3)));
        assert_eq!(json["transfer"]["upload"]["sent_sha256"].as_str().map(str::len), Some(64));
        assert_eq!(json["place"]["directory"], "d");
    }
}
