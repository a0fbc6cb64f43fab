//! Compares the HTTP ingress with nginx and HAProxy, interleaved in one run on one machine. All three proxy requests to
//! the same web server over reused connections, with the same number of threads.
//!
//! `cargo bench --bench ingress` takes about nine minutes, or three and a half with `-- quick`. Arguments select among
//! these steps:
//!
//! | Step | What it measures |
//! |---|---|
//! | `idle` | Memory of a client connection that has served one request |
//! | `http`, `https`, `h2` | Small responses over HTTP/1.1, HTTP/1.1 with TLS, and HTTP/2 with TLS |
//! | `large` | Responses of 16 MiB |
//! | `slow` | Memory for 200 and 2,000 clients at 20 kB/s, and the speed of a concurrent fast client |
//! | `logged` | Like `http`, with access logging to a file. Logging is off in the other steps. |
//!
//! Results are medians over the rounds. For a replica on another node, the CPU time includes both nodes and the relay.

mod idle;
mod load;
mod slow;
mod tools;

use std::process::ExitCode;

use postroad_test_support::bench::{arguments, report::Report};

use tools::ComparedSite;

/// The order matters, because memory freed by an earlier load would hide the memory of idle connections.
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
