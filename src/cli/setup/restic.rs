//! Determines whether a host has a usable restic, and whether its distribution has a suitable package.

use super::facts::Facts;

/// Nodes need 0.12.1. Comparing two components is enough, because no distribution ships 0.12.0.
const OLDEST: (u32, u32) = (0, 12);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Restic {
    Present,
    Install,
    /// A note about what the host will be missing, and how to fix it.
    Unavailable(String),
}

/// Whether the distribution has a recent enough `restic` package.
fn is_packaged(facts: &Facts) -> bool {
    let release = facts.version("release").map(|(major, _)| major);
    matches!(
        (facts.text("distribution").as_str(), release),
        ("debian", Some(12..) | None) | ("ubuntu", Some(22..)) | ("fedora", Some(41..))
    )
}

pub(super) fn unavailable_message(why: &str) -> String {
    format!(
        "backups are unavailable, because {why}. You can install restic 0.12.1 or later at any time: \
         https://restic.net"
    )
}

pub(super) fn plan(facts: &Facts, may_install: bool) -> Restic {
    if facts.version("restic").is_some_and(|version| version < OLDEST) {
        Restic::Unavailable(unavailable_message("the installed restic is too old"))
    } else if facts.has("restic") {
        Restic::Present
    } else if may_install && is_packaged(facts) {
        Restic::Install
    } else {
        Restic::Unavailable(unavailable_message("restic is not installed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restic_is_installed_where_it_is_missing_and_the_package_is_new_enough() {
        let missing = || Restic::Unavailable(unavailable_message("restic is not installed"));
        for (system, has, may_install, expected) in [
            ("debian 12", "", true, Restic::Install),
            ("ubuntu 22.04", "", true, Restic::Install),
            ("debian 12", "", false, missing()),
            ("debian 11", "", true, missing()),
            ("rhel 9.4", "", true, missing()),
            ("rhel 9.4", "restic restic 0.14.0 compiled with go1.19.8 on linux/amd64", true, Restic::Present),
            (
                "debian 11",
                "restic restic 0.11.0 compiled",
                true,
                Restic::Unavailable(unavailable_message("the installed restic is too old")),
            ),
        ] {
            let lines = format!(";distribution {};{has}", system.replace(' ', ";release "));
            assert_eq!(plan(&Facts::parse(&lines.replace(';', "\n@postroad ")), may_install), expected, "{lines}");
        }
    }
}
