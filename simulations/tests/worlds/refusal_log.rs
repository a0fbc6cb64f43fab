//! Tests what a node logs about a relay that rejects its tunnels.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use postroad_actors::ports::resources::ResourceMeter;
use postroad_cluster::relays::shedding::{Resources, Supply};
use postroad_core::time::MonotonicTime;
use postroad_simulations::network::PathCondition;
use tokio::time::{Instant, sleep};

use crate::support::{AMS, End, Fleet, NEAR_PORT, ended, run, seconds, within};

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<(Instant, String)>>>);

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().push((Instant::now(), String::from_utf8_lossy(line).trim().to_owned()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct DescriptorsLeft(AtomicU64);

impl ResourceMeter for DescriptorsLeft {
    fn measure(&self, _: MonotonicTime) -> Option<Resources> {
        let descriptors = Supply { left: self.0.load(Ordering::Relaxed), total: 1_000 };
        Some(Resources { descriptors, ..Resources::default() })
    }
}

// RP-22
#[test]
fn logs_first_relay_rejection_then_a_reminder_each_minute_then_recovery() {
    run(|| async {
        let log = Log::default();
        let left = Arc::new(DescriptorsLeft(AtomicU64::new(50)));
        let writer = log.clone();
        let lines = tracing_subscriber::fmt().with_env_filter("postroad_actors::relays::circuits=info");
        let lines = lines.with_ansi(false).without_time().with_target(false).with_writer(move || writer.clone());
        // The simulation has one thread, and other tests run on other threads. With a single subscriber in the process,
        // tracing would let the first thread that reaches a call site decide for all threads whether it is enabled.
        let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
        let _logging = tracing::subscriber::set_default(lines.finish());
        let mut fleet = Fleet::new(430, PathCondition::default(), 0).await;
        fleet.world.meter(AMS, left.clone());
        fleet.world.stop(AMS).await;
        fleet.start(AMS).await;
        sleep(seconds(5)).await;

        let began = Instant::now();
        while began.elapsed() < seconds(130) {
            let mut near = fleet.connect(NEAR_PORT).await;
            assert_eq!(within("the connection is rejected", seconds(10), ended(&mut *near.read)).await, End::Reset);
        }
        let recovered_at = began.elapsed().as_secs();
        left.0.store(500, Ordering::Relaxed);
        for _ in 0..3 {
            sleep(seconds(1)).await;
            fleet.open().await;
        }

        let lines = log.0.lock().unwrap().clone();
        let cause = "the relay refuses new tunnels under load: it is short of file descriptors";
        let expected = [
            (0, "WARN", "relay refuses new tunnels; trying other relays first"),
            (60, "WARN", "still refuses"),
            (120, "WARN", "still refuses"),
            (recovered_at, "INFO", "admits again"),
        ];
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for ((at, line), (second, level, words)) in lines.iter().zip(expected) {
            let after = at.duration_since(began).as_secs();
            assert!((second..second + 3).contains(&after), "after {after} s: {line}");
            assert!(line.starts_with(level) && line.contains(words) && line.contains("relay=n1 link=link-1"), "{line}");
            assert!(level == "INFO" || line.contains(cause) && line.contains("RELAY_OVERLOADED"), "{line}");
        }
    });
}
