//! Derives a service's requirements on its host from the configuration that it will run with.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use postroad_cluster::limits::CONFIG_BYTES_MAX;
use postroad_host::{
    config::{self, Loaded, Location, Origin, Setting, Sources, file, keys::Kind},
    input,
    output::{errors::Failure, shell::quoted},
};
use postroad_services::balancer::{self, config::PASSWORD_VARIABLE};

use super::{
    installed::{FIRST_BALANCER, Installed},
    paths::{self, Account, EXECUTE, READ, WRITE, absolute},
    unit::{self, CONFIG, STATE, Unit},
};
use crate::cli::Global;

/// A unit, with its warnings and the directories that it needs.
pub(super) struct Plan {
    pub(super) unit: Unit,
    pub(super) warnings: Vec<String>,
    /// `None` if the user does not exist yet.
    account: Option<Account>,
    /// The node's data directory, unless systemd creates it.
    data: Option<PathBuf>,
    /// The directories in `/run` that systemd creates for the unit being replaced.
    runtime_directories: Vec<String>,
}

impl Plan {
    fn new(name: &str, user: &str, installed: &Installed) -> Result<Self, Failure> {
        let program = paths::program()?;
        if program.to_string_lossy().contains(|ch: char| ch.is_ascii_control() || "\"'\\".contains(ch)) {
            let message = "systemd cannot run a binary whose path contains a quote, a backslash or a control character";
            return Err(
                Failure::failed("SERVICE_FAILED", message).hint("Copy it to /usr/local/bin, and run it from there")
            );
        }
        let unit = Unit { name: name.to_owned(), program, user: user.to_owned(), ..Unit::default() };
        let runtime_directories = installed.runtime_directories();
        Ok(Self { unit, warnings: Vec::new(), account: Account::find(user), data: None, runtime_directories })
    }

    pub(super) fn node(global: &Global, user: &str, installed: &Installed) -> Result<Self, Failure> {
        let mut plan = Self::new(unit::NODE, user, installed)?;
        let [file, flag] = [&global.config, &global.data].map(|path| path.as_deref().map(absolute).transpose());
        let sources = Sources::of_process(file?, flag?);
        let file = match &sources.file {
            None if sources.default_path().exists() => Some(absolute(&sources.default_path())?),
            given => given.clone(),
        };
        let mut data_flag = sources.data.clone();
        match config::load(&sources) {
            Ok(loaded) => {
                let data = absolute(&loaded.config.node.data)?;
                let is_named =
                    loaded.settings.iter().any(|setting| setting.key.path() == "node.data" && is_set(setting));
                if !is_named && data != Path::new(STATE) && data.exists() {
                    // Pass the directory as a flag, because the service's default differs from this user's.
                    data_flag = Some(data.clone());
                }
                plan.data = (is_named || data_flag.is_some()).then_some(data);
                plan.apply_config(&loaded)?;
            }
            Err(failure) => {
                plan.data.clone_from(&data_flag);
                plan.warn_of_unknown_needs(&failure.message);
            }
        }
        plan.data.take_if(|data| data == Path::new(STATE));
        match &plan.data {
            Some(data) => plan.unit.writes.extend([data.clone()]),
            None => plan.use_default_data_directory(),
        }
        // The packaged unit does not pass `--config`, because the administrator may delete the file.
        let named = file.clone().filter(|file| file != Path::new(CONFIG) || Installed::packaged().is_none());
        if named.is_none() && user != "root" {
            plan.unit.read_roots_config();
            let own = plan.account.as_ref().map(|account| account.user.dir.join(".config/postroad/postroad.toml"));
            plan.warnings.extend(own.filter(|own| own.exists()).map(|own| {
                format!(
                    "the service does not read {}. To use that file, install with --config {}",
                    own.display(),
                    quoted(&own)
                )
            }));
        }
        for (flag, path) in [("--config", &named), ("--data", &data_flag)] {
            plan.unit.arguments.extend(path.iter().flat_map(|path| [flag.to_owned(), path.display().to_string()]));
        }
        plan.unit.arguments.push("node".to_owned());
        plan.unit.reads.extend(file);
        Ok(plan.with_home().with_warnings())
    }

    /// Plans a database balancer's unit. `name` is the unit name, and `config` must be absolute.
    pub(super) fn database_balancer(
        name: &str,
        config: &Path,
        user: &str,
        installed: &Installed,
    ) -> Result<Self, Failure> {
        let mut plan = Self::new(name, user, installed)?;
        let environment_file = config.with_extension("env");
        if std::env::var_os(PASSWORD_VARIABLE).is_some() && !environment_file.exists() {
            let file = environment_file.display();
            plan.warnings
                .push(format!("the service does not inherit {PASSWORD_VARIABLE} from this shell. Set it in {file}"));
        }
        let unit = &mut plan.unit;
        unit.arguments = ["balancer", "database", "--config", &config.to_string_lossy()].map(str::to_owned).into();
        unit.environment_file = Some(environment_file);
        unit.state_directory = Some(name.trim_end_matches(".service").replacen("database-", "", 1));
        unit.logs_directory = (name == FIRST_BALANCER).then(|| "postroad".to_owned());
        plan.apply_balancer_config(config)?;
        Ok(plan.with_home().with_warnings())
    }

    /// Chooses how the unit creates the default data directory. Only a node that runs workloads as root keeps files of
    /// other users there, and systemd must not change their owners.
    fn use_default_data_directory(&mut self) {
        if self.unit.runs_workloads && self.unit.is_root() {
            let owner = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.uid());
            let directory = Path::new(STATE);
            if owner(&directory.join("node.redb")).or_else(|| owner(directory)).is_none_or(|owner| owner == 0) {
                self.unit.creates_state_itself = true;
                return;
            }
            // The node has run as another user so far, so systemd has to transfer its files to root once.
            self.warnings.push(format!(
                "systemd will make root the owner of all files in {STATE}. Run this command again after the service \
                 has started, so that systemd never changes the owners of your workloads' files"
            ));
        }
        self.unit.state_directory = Some("postroad".to_owned());
    }

    /// Adapts the unit to a node's configuration.
    fn apply_config(&mut self, loaded: &Loaded) -> Result<(), Failure> {
        for setting in loaded.settings.iter().filter(|setting| is_set(setting)) {
            let Some(mut value) = setting.value.as_ref().map(ToString::to_string) else { continue };
            let key = setting.key.path();
            let variable = setting.key.environment_variable();
            // A command without a directory is looked up in `PATH`.
            let is_path = matches!(setting.key.kind, Kind::Path) && (!key.ends_with("command") || value.contains('/'));
            let is_relative = is_path && Path::new(&value).is_relative();
            if is_path {
                let path = absolute(Path::new(&value))?;
                match key.as_str() {
                    "node.data" => {}
                    "api.socket" => self.allow_writes_next_to(&path),
                    _ => self.unit.reads.extend([path.clone()]),
                }
                if is_relative {
                    value = path.display().to_string();
                }
            }
            match &setting.origin {
                Origin::Set(Location::Environment(_)) if setting.key.kind.is_secret() => self.warnings.push(format!(
                    "{variable} was not written to the unit, because all users can read the unit. Set {key} in the \
                     configuration file"
                )),
                Origin::Set(Location::Environment(_)) => self.unit.environment.extend([(variable, value)]),
                Origin::Set(Location::File { .. }) if is_relative => {
                    self.warnings.push(format!(
                        "the unit overrides {key} with {value}, because the relative path would resolve differently \
                         for the service. Put that value in the configuration file and reinstall the unit"
                    ));
                    self.unit.environment.insert(variable, value);
                }
                _ => {}
            }
        }
        self.unit.runs_workloads = loaded.config.workload.run;
        self.unit.runs_containers = loaded.config.workload.run && loaded.config.workload.engine.is_some();
        if self.unit.runs_containers && !self.unit.is_root() {
            let user = &self.unit.user;
            self.warnings.push(format!("workload.engine is set, but {user} cannot run containers. Add --user root"));
        }
        self.unit.command_key = super::unit::command_key(&loaded.config);
        loaded.config.balancers.values().try_for_each(|file| self.apply_balancer_config(&absolute(file)?))
    }

    /// Adapts the unit to the paths in a balancer's file. The file's other keys may still be incomplete.
    fn apply_balancer_config(&mut self, path: &Path) -> Result<(), Failure> {
        self.unit.reads.insert(path.to_owned());
        let content = match input::read_text(path, CONFIG_BYTES_MAX) {
            Ok(text) => file::read(&balancer::SCHEMA, path, &text),
            Err(error) => {
                self.warn_of_unknown_needs(&format!("could not read {}: {error}", path.display()));
                return Ok(());
            }
        };
        if let Some(error) = content.errors.first() {
            self.warn_of_unknown_needs(&error.to_string());
        }
        for ((section, name), (value, _)) in &content.values {
            if !balancer::SCHEMA.find(section, name).is_some_and(|key| matches!(key.kind, Kind::Path)) {
                continue;
            }
            let named = absolute(&path.with_file_name("").join(value.to_string()))?;
            match (*section, *name) {
                // A node uses its own log and store instead.
                ("proxy", "log_file" | "data") if self.unit.is_node() => {}
                ("proxy", "log_file") => self.allow_writes_next_to(&named),
                ("proxy", "data") => self.allow_writes_in(&named),
                _ => self.unit.reads.extend([named]),
            }
        }
        Ok(())
    }

    fn warn_of_unknown_needs(&mut self, why: &str) {
        self.warnings
            .push(format!("the unit may not match the configuration. Fix this error and reinstall the unit: {why}"));
    }

    fn allow_writes_next_to(&mut self, file: &Path) {
        self.allow_writes_in(file.parent().unwrap_or(file));
    }

    /// Gives the service write access to a directory. `/run` is cleared on boot, so systemd has to create directories
    /// there. systemd also takes ownership of them, so this is not done for another program's directory.
    fn allow_writes_in(&mut self, directory: &Path) {
        let inner = ["/run", "/var/run"].into_iter().find_map(|run| directory.strip_prefix(run).ok()?.to_str());
        let is_plain = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
        let is_ours = |name: &&str| {
            name.contains("postroad")
                || !directory.exists()
                || self.runtime_directories.iter().any(|known| known == name)
        };
        match inner.filter(is_plain).filter(is_ours) {
            Some(name) => {
                let names = self.unit.runtime_directory.take();
                self.unit.runtime_directory =
                    Some(names.map_or_else(|| name.to_owned(), |names| format!("{names} {name}")));
            }
            None => self.unit.writes.extend([directory.to_owned()]),
        }
    }

    /// Sets `HOME` if the unit uses a path in this user's home directory, so that `~` means the same to the service.
    fn with_home(mut self) -> Self {
        let is_used =
            |home: &PathBuf| self.unit.reads.iter().chain(&self.unit.writes).any(|path| path.starts_with(home));
        let is_other = |home: &PathBuf| self.account.as_ref().is_none_or(|account| account.user.dir != *home);
        if let Some(home) = std::env::home_dir().filter(is_used).filter(is_other) {
            self.unit.environment.insert("HOME".to_owned(), home.display().to_string());
        }
        self
    }

    /// Adds a warning for each problem that would prevent the service from running.
    fn with_warnings(mut self) -> Self {
        let Self { unit, warnings, account, data, .. } = &mut self;
        let user = &unit.user;
        for directory in unit.writes.iter().filter(|directory| unit::nearest_listable_path(directory) != *directory) {
            let above = unit::nearest_listable_path(directory).display();
            warnings.push(format!(
                "the service can write to all of {above}, because a unit cannot contain a path with a control character"
            ));
        }
        if let Some(data) = data.as_ref().filter(|data| !data.exists()) {
            let data = data.display();
            warnings.push(format!("{data} does not exist yet. Create or join a cluster before you start the service"));
        }
        let Some(account) = account else {
            warnings.push(format!(
                "user {user} does not exist. Create the user and reinstall the unit: useradd --system {user}"
            ));
            return self;
        };
        let is_open = |path: &&Path| {
            let trusted = [0, account.user.uid.as_raw()];
            fs::metadata(path).is_ok_and(|metadata| metadata.mode() & 0o002 != 0 || !trusted.contains(&metadata.uid()))
        };
        let configuration = unit.arguments.iter().skip_while(|word| *word != "--config").nth(1).map(Path::new);
        let configuration = configuration.or_else(|| unit.reads.get(Path::new(CONFIG)).map(PathBuf::as_path));
        for path in [unit.program.as_path()].into_iter().chain(configuration) {
            if let Some(open) = path.ancestors().find(is_open) {
                let path = path.display();
                let open = open.display();
                warnings.push(format!(
                    "anyone with write access to {open} could replace {path} and act as {user}. Move it to another \
                     directory"
                ));
            }
        }
        let is_foreign =
            |data: &&PathBuf| fs::metadata(data).is_ok_and(|metadata| metadata.uid() != account.user.uid.as_raw());
        let foreign = data.as_ref().filter(is_foreign);
        if let Some(data) = foreign {
            let data = data.to_string_lossy();
            warnings.push(format!("the data directory must be owned by {user}: chown -R {user}: {}", quoted(&*data)));
        }
        let reads = unit.reads.iter().map(|path| ("read", path, READ));
        let writes = unit.writes.iter().filter(|path| Some(*path) != foreign).map(|path| ("write to", path, WRITE));
        for (what, path, wanted) in [("run", &unit.program, EXECUTE)].into_iter().chain(reads).chain(writes) {
            if let Some(obstacle) = account.find_inaccessible(path, wanted) {
                let path = path.display();
                let obstacle = obstacle.display();
                warnings
                    .push(format!("{user} cannot {what} {path}. Change the owner or the permissions of {obstacle}"));
            }
        }
        self
    }

    /// Creates the service's missing writable directories and returns them. The service cannot create them itself,
    /// because the rest of its file system is read-only.
    pub(super) fn make_directories(&self) -> Result<Vec<&PathBuf>, Failure> {
        let Some(account) = &self.account else { return Ok(Vec::new()) };
        let missing = self.unit.writes.iter().filter(|path| !path.exists() && Some(*path) != self.data.as_ref());
        let make = |path: &Path| account.make_directory(path).map_err(|error| paths::failed("make", path, &error));
        missing.map(|path| make(path).map(|()| path)).collect()
    }
}

const fn is_set(setting: &Setting) -> bool {
    matches!(setting.origin, Origin::Set(_))
}
