//! Compares the HTTP ingress with nginx and HAProxy, interleaved in one run on one machine. All three pass requests to
//! the same web server over connections that they reuse, and have the same number of threads for that.
//!
//! `cargo bench --bench ingress` takes about nine minutes, and with `-- quick` three and a half. Arguments choose among
//! these steps:
//!
//! | step | what it measures |
//! |---|---|
//! | `idle` | memory for a client's connection that has had one request |
//! | `http`, `https`, `h2` | small answers over HTTP/1.1, over HTTP/1.1 with TLS, and over HTTP/2 with TLS |
//! | `large` | answers of 16 MiB |
//! | `slow` | memory for 200 and 2,000 visitors at 20 kB/s, and the speed of a fast one beside them |
//! | `logged` | as `http`, with a line in a file for each request; no other step has an access log |
//!
//! Results are medians over the rounds. For a replica on another node, the CPU time is that of both nodes and the relay.

mod idle;
mod load;
mod slow;
mod tools;

use std::process::ExitCode;

use postroad_test_support::bench::{arguments, report::Report};

use tools::ComparedSite;

/// In this order: memory that a load has freed would hide that of idle connections.
const STEPS: [&str; 7] = ["idle", "http", "https", "h2", "large", "slow", "logged"];

fn main() -> ExitCode {
    arguments::run(&STEPS, |chosen, is_quick| {
        let site = ComparedSite::start()?;
        let mut report = Report::default();
        for step in chosen {
            if *step == "idle" {
                idle::measure(&site, &mut report)?;
            } else if *step == "slow" {
                slow::measure(&mut report)?;
            } else {
                load::measure(&site, step, is_quick, &mut report)?;
            }
        }
        report.finish();
        Ok(())
    })
}
