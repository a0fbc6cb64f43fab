//! Provides the binaries of past releases, and switches a host from one release to another.

use std::{env, path::PathBuf};

use rustix::process::Signal;

use super::{hosts::Hosts, paths};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Has neither health servers nor workloads, and reads format level 0.
    First,
    /// Reads format level 1.
    Second,
    /// Reads format level 2.
    Third,
    /// Reads format level 3.
    Fourth,
    /// Reads format level 4.
    Fifth,
    /// Reads format level 5.
    Sixth,
    This,
}

impl Release {
    pub const PREVIOUS: Self = Self::Sixth;

    pub fn program(self) -> PathBuf {
        let commit = match self {
            Self::First => "eb353e5",
            Self::Second => "ce361c7",
            Self::Third => "28d9111",
            Self::Fourth => "982b678",
            Self::Fifth => "154e8255",
            Self::Sixth => "af87fb28",
            Self::This => return paths::program().into(),
        };
        let directory = env::var_os("POSTROAD_RELEASES").expect("run these tests with .ci/run release");
        let program = PathBuf::from(directory).join(format!("postroad-{commit}"));
        assert!(program.is_file(), "{} is missing; .ci/run release builds it", program.display());
        program
    }
}

/// Creates hosts that have a release installed but not running.
pub fn hosts_of(release: Release, count: usize) -> Hosts {
    let mut hosts = Hosts::new(count);
    for host in 0..count {
        hosts.programs[host] = release.program();
        hosts.configure(host, NO_CONSOLE);
    }
    hosts
}

/// Disables the console, which would otherwise listen on a fixed port.
pub const NO_CONSOLE: &str = "[console]\nserve = \"off\"\n";

/// Stops a node gracefully, and starts it with the binary of another release.
pub fn switch(hosts: &mut Hosts, host: usize, release: Release) {
    println!("host {host} switches to {release:?}");
    assert_eq!(hosts.signal(host, Signal::TERM), Some(0), "{}", hosts.log(host));
    hosts.programs[host] = release.program();
    hosts.start(host);
}
