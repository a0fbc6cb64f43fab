//! Determines whether a host can run containers, and which distribution packages it needs for that.

use postroad_services::workload::docker::fence;

use super::facts::Facts;

const DOCKER_OLDEST: (u32, u32) = (20, 10);
const COMPOSE_OLDEST: (u32, u32) = (2, 0);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Docker {
    /// The packages to install before starting the engine. `None` if there is nothing to install or start.
    pub(super) install: Option<Vec<&'static str>>,
    pub(super) has_engine: bool,
    pub(super) has_compose: bool,
    pub(super) note: Option<String>,
}

/// Returns the packages for the engine and for Compose, if the distribution's versions are recent enough. The package
/// manager cannot be queried, because a new host has no package lists yet, and fetching them would modify the host.
fn packages(facts: &Facts) -> (&'static [&'static str], Option<&'static str>) {
    match (facts.text("distribution").as_str(), facts.version("release").map(|(major, _)| major)) {
        // These releases ship Compose version 1.
        ("debian", Some(11 | 12)) => (&["docker.io"], None),
        ("debian", Some(13..) | None) => (&["docker.io", "docker-cli"], Some("docker-compose")),
        ("ubuntu", Some(22..)) => (&["docker.io"], Some("docker-compose-v2")),
        ("fedora", Some(41..)) => (&["moby-engine", "docker-cli"], Some("docker-compose")),
        _ => (&[], None),
    }
}

/// Returns a note if no container could start on the host, even with a running engine.
pub(super) fn obstacle(facts: &Facts, uses_docker: bool) -> Option<String> {
    // Setup runs the node as root.
    if let Some((why, remedy)) = fence::obstacle(true, facts.has("cgroup2"), &facts.text("kernel")) {
        return Some(format!("no image or Compose project can run: {why}. {remedy}, and run this command again"));
    }
    (uses_docker && facts.has("docker-snap")).then(|| {
        "no image or Compose project can run, because Docker is installed as a snap, which cannot access the node's \
         files. To switch to the distribution's Docker, run snap disable docker, and then this command again. That \
         stops the snap's containers, and keeps their data in /var/snap/docker"
            .to_owned()
    })
}

pub(super) fn plan(facts: &Facts, may_install: bool) -> Docker {
    let system = format!("{} {}", facts.text("distribution"), facts.text("release"));
    let system = Some(system.trim()).filter(|system| !system.is_empty()).unwrap_or("its distribution");
    let without = |why: String| Docker {
        note: Some(format!(
            "containers are unavailable, because {why}. Install Docker 20.10 or later with the Compose plugin \
             (https://docs.docker.com/engine/install/) and run this command again"
        )),
        ..Docker::default()
    };
    let (engine, own_compose) = packages(facts);
    let is_running = facts.has("docker-socket");
    let mut install = Vec::<&str>::new();
    if facts.version("dockerd").is_some_and(|version| version < DOCKER_OLDEST) {
        return without("the installed Docker is too old".to_owned());
    }
    if !is_running && !may_install {
        return without("Docker is not running".to_owned());
    }
    if !is_running && !facts.has("dockerd") {
        if engine.is_empty() {
            return without(format!("no suitable Docker package is known for {system}"));
        }
        install.extend(engine);
    }
    // The distribution's Compose package would pull in its own engine, replacing an engine from another source.
    let compose = match facts.text("docker-package").as_str() {
        "docker-ce" => Some("docker-compose-plugin"),
        "" if install.is_empty() => None,
        _ => own_compose,
    };
    // A build from source reports its version as "dev".
    let had_compose =
        !facts.text("compose").is_empty() && facts.version("compose").is_none_or(|version| version >= COMPOSE_OLDEST);
    let compose = if may_install && !had_compose { compose } else { None };
    install.extend(compose);
    let has_compose = had_compose || compose.is_some();
    let note = (!has_compose).then(|| {
        let packaged =
            if own_compose.is_none() { format!(" and {system} has no package for it") } else { String::new() };
        format!(
            "Compose projects are unavailable, because Compose 2 is not installed{packaged}. You can install the \
             plugin later: https://docs.docker.com/compose/install/linux/"
        )
    });
    Docker { install: (!is_running || !install.is_empty()).then_some(install), has_engine: true, has_compose, note }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installs_only_missing_packages_that_are_new_enough() {
        let running = "docker-socket;dockerd Docker version 26.1.5";
        for (system, has, may_install, install, engine, compose) in [
            ("debian 12", "", true, Some("docker.io"), true, false),
            ("debian 13", "", true, Some("docker.io docker-cli docker-compose"), true, true),
            ("debian 12", "docker-socket;compose dev", true, None, true, true),
            ("debian 13", "", false, None, false, false),
            ("ubuntu 22.04", "compose 1.29.2", true, Some("docker.io docker-compose-v2"), true, true),
            (
                "ubuntu 24.04",
                &format!("{running};docker-package docker.io"),
                true,
                Some("docker-compose-v2"),
                true,
                true,
            ),
            ("ubuntu 24.04", "docker-socket", true, None, true, false),
            (
                "debian 12",
                &format!("{running};docker-package docker-ce"),
                true,
                Some("docker-compose-plugin"),
                true,
                true,
            ),
            ("debian 12", &format!("{running};compose v2.26.1"), true, None, true, true),
            ("debian 10", "docker-socket;dockerd Docker version 18.09.1", true, None, false, false),
            ("fedora 42", "", true, Some("moby-engine docker-cli docker-compose"), true, true),
            ("rhel 9.4", "", true, None, false, false),
            ("rhel 9.4", "dockerd Docker version 28.0.1;compose 5.5.0", true, Some(""), true, true),
        ] {
            let lines = format!(";distribution {};{has}", system.replace(' ', ";release "));
            let docker = plan(&Facts::parse(&lines.replace(';', "\n@postroad ")), may_install);
            let installed = docker.install.map(|packages| packages.join(" "));
            assert_eq!(
                (installed.as_deref(), docker.has_engine, docker.has_compose),
                (install, engine, compose),
                "{lines}"
            );
            assert_eq!(docker.note.is_none(), compose, "{lines}");
        }
    }
}
