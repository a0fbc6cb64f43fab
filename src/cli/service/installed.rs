//! Inspects installed units: which unit runs the node or a balancer, and the flags that it was generated with.

use std::{
    fs,
    path::{self, Path},
};

use postroad_cluster::{id::Name, limits::CONFIG_BYTES_MAX};
use postroad_host::{config::Config, input};
use postroad_services::workload::activation::SOCKET_VARIABLE;

use super::{
    paths, syntax,
    unit::{self, CONFIG, STATE},
};

/// The directory for the administrator's units, which take precedence over packaged units.
pub(super) const UNITS: &str = "/etc/systemd/system";

/// The path of the packaged node unit.
pub(super) const PACKAGED: &str = "/usr/lib/systemd/system/postroad.service";

/// The unit of a host's first balancer. Additional balancers have their name inserted before the extension.
pub(super) const FIRST_BALANCER: &str = "postroad-database-balancer.service";

const BALANCER_PREFIX: &str = "postroad-database-balancer-";

/// The maximum length of a file stem in a unit name. It leaves space for a numeric suffix.
const STEM_MAX: usize = 48;

/// The content of a unit file, written by this release or an earlier one.
pub(super) struct Installed(String);

impl Installed {
    /// Reads a unit file. An unreadable file is treated as empty.
    pub(super) fn read(path: &Path) -> Self {
        Self(input::read_text(path, CONFIG_BYTES_MAX).unwrap_or_default())
    }

    /// Returns the unit that systemd uses for this host's node.
    pub(super) fn node() -> Option<Self> {
        let places = [Path::new(UNITS).join(unit::NODE), PACKAGED.into()];
        places.iter().find(|path| path.exists()).map(|path| Self::read(path))
    }

    /// Returns the packaged unit, if this binary belongs to that package.
    pub(super) fn packaged() -> Option<Self> {
        let unit = Self::read(Path::new(PACKAGED));
        let program = unit.command().into_iter().next()?;
        paths::is_this_program(Path::new(&program)).then_some(unit)
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }

    /// Returns whether the unit uses this configuration file and data directory, and allows the programs that the node
    /// runs.
    pub(super) fn matches_config(&self, file: Option<&Path>, config: &Config) -> bool {
        let Ok(data) = path::absolute(&config.node.data) else { return false };
        let mut mounts = self.values("RequiresMountsFor").flat_map(|value| syntax::words(value, &['%']));
        let has_state = self.values("StateDirectory").next().is_some();
        let has_data = if has_state { data == Path::new(STATE) } else { mounts.any(|mount| Path::new(&mount) == data) };
        let has_keepers = self.values("Environment").any(|value| value.starts_with(SOCKET_VARIABLE));
        let has_sandbox = self.values("ProtectSystem").next().is_some();
        Path::new(self.flag("--config").as_deref().unwrap_or(CONFIG)) == file.unwrap_or(Path::new(CONFIG))
            && has_data
            && (has_keepers || !config.workload.run)
            && !(has_sandbox && super::unit::command_key(config).is_some())
    }

    fn command(&self) -> Vec<String> {
        self.values("ExecStart").last().map_or_default(|value| syntax::words(value, &['%', '$']))
    }

    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='))
    }

    pub(super) fn user(&self) -> Option<&str> {
        self.values("User").last()
    }

    pub(super) fn runtime_directories(&self) -> Vec<String> {
        self.values("RuntimeDirectory").flat_map(str::split_whitespace).map(str::to_owned).collect()
    }

    /// Returns the value of a flag in `ExecStart`.
    pub(super) fn flag(&self, flag: &str) -> Option<String> {
        self.command().into_iter().skip_while(|word| word != flag).nth(1)
    }

    /// Returns the environment variable assignments that set configuration keys.
    pub(super) fn variables(&self) -> Vec<String> {
        let all = self.values("Environment").flat_map(|value| syntax::words(value, &['%']));
        all.filter(|word| word.starts_with("POSTROAD_") && !word.starts_with(SOCKET_VARIABLE)).collect()
    }
}

pub(super) fn balancer_unit(name: &str) -> String {
    format!("{BALANCER_PREFIX}{name}.service")
}

/// Extracts the balancer's name from its unit name. Returns `None` for the host's first balancer.
pub(super) fn balancer_name(unit: &str) -> Option<&str> {
    unit.strip_prefix(BALANCER_PREFIX)?.strip_suffix(".service")
}

/// Returns the name of the unit that runs this configuration, or an unused name if there is none.
pub(super) fn unit_of_balancer(units: &Path, config: &Path) -> String {
    let entries = fs::read_dir(units).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let is_same = |other: String| {
        Path::new(&other) == config
            || fs::canonicalize(other).is_ok_and(|canonical| config.canonicalize().is_ok_and(|own| own == canonical))
    };
    let uses_config = |name: &String| Installed::read(&units.join(name)).flag("--config").is_some_and(is_same);
    if let Some(name) =
        names.filter(|name| name == FIRST_BALANCER || balancer_name(name).is_some()).filter(uses_config).min()
    {
        return name;
    }
    let stem = config.file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let stem: String =
        stem.chars().map(|ch| if ch.is_ascii_alphanumeric() { ch } else { '-' }).take(STEM_MAX).collect();
    let stem = Some(stem.trim_matches('-')).filter(|stem| stem.parse::<Name>().is_ok()).unwrap_or("other");
    let mut name = FIRST_BALANCER.to_owned();
    let mut number = 0;
    while units.join(&name).exists() {
        number += 1;
        name = if number == 1 { balancer_unit(stem) } else { balancer_unit(&format!("{stem}-{number}")) };
    }
    name
}
