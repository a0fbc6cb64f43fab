//! `postroad service install|remove`: manages the systemd units for this host's node or for a database balancer.

pub(super) mod advice;
pub(super) mod inspect;
mod installed;
pub(super) mod needrestart;
mod paths;
mod plan;
pub(super) mod probe;
mod syntax;
mod unit;

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use postroad_cluster::id::Name;
use postroad_host::output::{errors::Failure, result::Output, shell::quoted};
use serde_json::json;

use self::{
    installed::{Installed, PACKAGED, UNITS},
    paths::absolute,
    plan::Plan,
    unit::{KEEPER_UNITS, SLICE_UNITS, Unit},
};
use super::{Context, confirm};
use crate::boot;

const RELOAD: &str = "systemctl daemon-reload";

/// Install this node as a systemd service
#[derive(Debug, Args)]
#[command(after_help = "Example: postroad service install")]
pub struct Command {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Write the systemd unit and print the command that starts it
    #[command(after_help = "Example: postroad service install --print\n\n\
                            First create or join a cluster with postroad init or postroad join. The unit is \
                            generated from the current configuration, so run this command again after you change a \
                            path, workload.run, workload.engine, alert.command or health.dns_command. If Postroad \
                            was installed from the package, the command only writes a unit if the packaged unit \
                            does not match the configuration.")]
    Install {
        #[command(flatten)]
        place: UnitOptions,
        /// With --print, print the host-independent unit that goes into the package
        #[arg(long, requires = "print", conflicts_with_all = ["database_balancer", "user"])]
        for_package: bool,
    },
    /// Remove the unit, keeping the node's data
    #[command(after_help = "Example: postroad service remove --yes\n\n\
                            This does not stop the service. To stop it, run: systemctl disable --now postroad")]
    Remove {
        #[command(flatten)]
        place: UnitOptions,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Print which cluster this host belongs to (used by postroad setup)
    #[command(hide = true, after_help = "Example: postroad service inspect")]
    Inspect,
    /// Open these ports temporarily and probe the ports of other hosts (used by postroad setup)
    #[command(hide = true, after_help = "Example: postroad service probe 9443")]
    Probe {
        /// A port to open
        #[arg(value_name = "PORT")]
        ports: Vec<u16>,
    },
}

#[derive(Debug, Args)]
struct UnitOptions {
    /// Print the unit instead of writing it
    #[arg(long)]
    print: bool,
    /// Run a standalone database balancer with this configuration instead of the node
    #[arg(long, value_name = "FILE")]
    database_balancer: Option<PathBuf>,
    /// A name for the balancer's unit [default: none for the host's first balancer, otherwise the file name]
    #[arg(long, requires = "database_balancer")]
    name: Option<Name>,
    /// The user that runs the service and owns its data [default: root; with the package, the unit's current user or
    /// postroad]
    #[arg(long, value_name = "NAME", env = "POSTROAD_RELAY_RUN_USER")]
    user: Option<String>,
    /// The systemd unit directory
    #[arg(long, value_name = "DIR", default_value = UNITS)]
    units: PathBuf,
}

/// The unit that a command operates on.
struct Target {
    units: PathBuf,
    name: String,
    /// The configuration file, if the unit runs a balancer.
    balancer: Option<PathBuf>,
    /// The packaged node unit, if this binary was installed from the package.
    packaged: Option<Installed>,
}

impl Command {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// Fails if the unit cannot be written or removed.
    pub fn run(&self, context: &Context) -> Result<Output, Failure> {
        match &self.verb {
            Verb::Install { for_package: true, .. } => Ok(for_package()),
            Verb::Install { place, .. } => install(context, place, &place.target()?),
            Verb::Remove { place, yes } => remove(context, place, &place.target()?, *yes),
            Verb::Inspect => inspect::run(context),
            Verb::Probe { ports } => probe::run(ports),
        }
    }
}

impl UnitOptions {
    fn target(&self) -> Result<Target, Failure> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        let is_invalid = |user: &&String| user.is_empty() || user.starts_with('-') || !user.bytes().all(plain);
        if let Some(user) = self.user.as_ref().filter(is_invalid) {
            return Err(Failure::usage(format!("{user:?} is not a valid user name: use a-z, 0-9, - and _")));
        }
        let units = absolute(&self.units)?;
        let balancer = self.database_balancer.as_deref().map(absolute).transpose()?;
        let name = match (&balancer, &self.name) {
            (None, _) => unit::NODE.to_owned(),
            (Some(_), Some(name)) => installed::balancer_unit(name.as_str()),
            (Some(config), None) => installed::unit_of_balancer(&units, config),
        };
        Ok(Target { units, name, balancer, packaged: Installed::packaged() })
    }
}

impl Target {
    fn path(&self) -> PathBuf {
        self.units.join(&self.name)
    }

    /// Returns the packaged unit, if systemd falls back to it when this unit's file is absent.
    fn fallback(&self) -> Option<&Installed> {
        if self.balancer.is_none() && self.units == Path::new(UNITS) { self.packaged.as_ref() } else { None }
    }

    /// Returns the default user for a new unit.
    fn usual_user(&self) -> &str {
        self.packaged.as_ref().and_then(Installed::user).unwrap_or("root")
    }

    /// Returns the installed keeper and slice unit files, which belong to the node's unit.
    fn keeper_files(&self) -> Vec<PathBuf> {
        let paths = KEEPER_UNITS.into_iter().chain(SLICE_UNITS).map(|name| self.units.join(name));
        paths.filter(|path| self.balancer.is_none() && path.exists()).collect()
    }

    /// Formats a shell command that runs `verb` on the same unit. Flags without a value are omitted.
    fn command(&self, verb: &str, mut flags: Vec<(&str, Option<String>)>) -> Result<String, Failure> {
        flags.push(("--name", installed::balancer_name(&self.name).map(str::to_owned)));
        flags.push(("--units", (self.units != Path::new(UNITS)).then(|| self.units.display().to_string())));
        let mut words = vec![paths::program_in_shell()?, "service".to_owned(), verb.to_owned()];
        words.extend(flags.into_iter().filter_map(|(flag, value)| Some([flag.to_owned(), value?])).flatten());
        Ok(shell_line(&words))
    }

    /// Returns the command that recreates the installed unit.
    fn install_command(&self) -> Result<String, Failure> {
        let unit = Installed::read(&self.path());
        let config = if self.balancer.is_some() { "--database-balancer" } else { "--config" };
        let user = unit.user().filter(|user| *user != self.usual_user()).map(str::to_owned);
        let flags = vec![(config, unit.flag("--config")), ("--data", unit.flag("--data")), ("--user", user)];
        let command = self.command("install", flags)?;
        let variables = unit.variables();
        Ok(if variables.is_empty() { command } else { format!("env {} {command}", shell_line(&variables)) })
    }
}

fn shell_line(words: &[String]) -> String {
    words.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

fn install(context: &Context, place: &UnitOptions, target: &Target) -> Result<Output, Failure> {
    let installed = Installed::read(&target.path());
    // Keep the installed unit's user, so that an administrator who overrode the package's user need not repeat that.
    let current_user = installed.user().filter(|_| target.packaged.is_some());
    let user = place.user.as_deref().or(current_user).unwrap_or(target.usual_user());
    let plan = match &target.balancer {
        Some(config) => Plan::database_balancer(&target.name, config, user, &installed)?,
        None => Plan::node(&context.global, user, &installed)?,
    };
    let name = &target.name;
    let files = plan.unit.files();
    let describe =
        |(name, text): &(&str, String)| json!({ "unit": name, "path": target.units.join(name), "text": text });
    let mut data = describe(&files[0]);
    data["other_units"] = files[1..].iter().map(describe).collect();
    if place.print {
        let others = plan.unit.runs_workloads.then(|| {
            let names: Vec<&str> = files[1..].iter().map(|(name, _)| *name).collect();
            format!(
                "workloads also need {}. Use --json to print them, or --units DIR to write them",
                names.join(" and ")
            )
        });
        return Ok(Output::new(data, files[0].1.clone()).warn(plan.warnings.clone()).warn(others));
    }
    if target.fallback().is_some_and(|packaged| packaged.text() == files[0].1) {
        // Use the packaged unit rather than a copy, which would miss changes from package upgrades.
        let own: Vec<PathBuf> = [target.path()].into_iter().filter(|path| path.exists()).collect();
        let mut lines = vec![format!("the packaged unit already matches this configuration: {PACKAGED}")];
        lines.extend(remove_files(&[own, target.keeper_files()].concat())?);
        lines.extend(needrestart::add_exemption(&target.units)?);
        lines.push(restart_advice(name));
        data["path"] = PACKAGED.into();
        return Ok(Output::new(data, lines.join("\n")).warn(plan.warnings.clone()));
    }
    let is_new = !target.path().exists();
    let mut lines = Vec::new();
    for (name, text) in &files {
        let path = target.units.join(name);
        if let Some(drop_ins) = drop_in_directory(&path) {
            fs::create_dir_all(drop_ins).map_err(|error| failed("make", drop_ins, &error))?;
        }
        lines.push(write(&path, text)?);
    }
    let mut unused = target.keeper_files();
    unused.retain(|path| files.iter().all(|(name, _)| target.units.join(name) != *path));
    lines.extend(remove_files(&unused)?);
    lines.extend(needrestart::add_exemption(&target.units)?);
    lines.extend(plan.make_directories()?.iter().map(|path| format!("created {}", path.display())));
    let balancer = target.balancer.as_ref().map(|config| config.display().to_string());
    let removal = target.command("remove", vec![("--database-balancer", balancer)])?;
    let removal = format!("{removal} --yes");
    let disable = format!("systemctl disable --now {name}");
    lines.extend(if target.fallback().is_some() {
        let undo = chain_commands(&[&removal, RELOAD, &format!("systemctl try-restart {name}")]);
        [restart_advice(name), format!("To switch back to the packaged unit: {undo}")]
    } else if is_new {
        let start = chain_commands(&[RELOAD, &format!("systemctl enable --now {name}")]);
        [format!("To start it now and at boot: {start}"), format!("To undo: {}", chain_commands(&[&disable, &removal]))]
    } else {
        [restart_advice(name), format!("To remove it: {}", chain_commands(&[&disable, &removal]))]
    });
    Ok(Output::new(data, lines.join("\n")).warn(plan.warnings.clone()))
}

/// Joins commands that need root into one line.
fn chain_commands(commands: &[&str]) -> String {
    commands.iter().map(|command| format!("{}{command}", advice::sudo())).collect::<Vec<_>>().join(" && ")
}

fn restart_advice(name: &str) -> String {
    let restart = chain_commands(&[RELOAD, &format!("systemctl enable {name}"), &format!("systemctl restart {name}")]);
    format!("To start it with this unit, now and at boot: {restart}")
}

fn for_package() -> Output {
    let text = Unit::packaged().text();
    Output::new(json!({ "unit": unit::NODE, "path": PACKAGED, "text": text, "other_units": [] }), text)
}

/// Writes a unit if it has changed, and returns a line that reports what was done.
fn write(path: &Path, text: &str) -> Result<String, Failure> {
    let what = match fs::read(path) {
        Ok(before) if before == text.as_bytes() => return Ok(format!("already up to date: {}", path.display())),
        Ok(_) => "replaced",
        Err(_) => "wrote",
    };
    // Write atomically, because systemd treats an empty unit file as masked.
    let temporary = path.with_added_extension("new");
    let written = fs::File::create(&temporary).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    });
    written.map_err(|error| failed("write", path, &error))?;
    Ok(format!("{what} {}", path.display()))
}

fn remove(context: &Context, place: &UnitOptions, target: &Target, yes: bool) -> Result<Output, Failure> {
    let path = target.path();
    let shown = path.display();
    if !path.exists() && target.fallback().is_some() {
        let message =
            format!("the node's only unit is {PACKAGED}, which belongs to the package and is removed with it");
        let disable = chain_commands(&["systemctl disable --now postroad"]);
        return Err(
            Failure::refused("SERVICE_UNKNOWN", message).hint(format!("Stop and disable the service: {disable}"))
        );
    }
    if !path.exists() {
        let what = match &target.balancer {
            Some(config) if place.name.is_none() => {
                format!("no unit in {} uses {}", target.units.display(), config.display())
            }
            _ => format!("{shown} does not exist"),
        };
        let message = format!("{what}, so there is nothing to remove");
        return Err(
            Failure::refused("SERVICE_UNKNOWN", message).hint("If the units are in another directory, add --units DIR")
        );
    }
    let files = [vec![path.clone()], target.keeper_files()].concat();
    if place.print {
        let lines: Vec<String> = files.iter().map(|path| format!("would remove {}", path.display())).collect();
        return Ok(Output::new(json!({ "path": path }), lines.join("\n")));
    }
    let fallback = target.fallback().map(|_| "the packaged unit will apply again");
    let effect = fallback.unwrap_or("the service will no longer start at boot");
    confirm(yes, &format!("{shown} will be removed, and {effect}"))?;
    let reload = chain_commands(&[RELOAD]);
    let undo = chain_commands(&[&target.install_command()?]);
    let unit = Installed::read(&path);
    let mut lines = remove_files(&files)?;
    lines.extend(needrestart::remove_exemption(&target.units)?);
    lines.extend(fallback.map(str::to_owned));
    let is_node_gone = target.balancer.is_none() && fallback.is_none();
    let warning = if is_node_gone { release_volumes(context, &unit)? } else { None };
    let human = format!("{}\nTo reload systemd: {reload}\nTo undo: {undo}", lines.join("\n"));
    Ok(Output::new(json!({ "path": path }), human).warn(warning))
}

/// Removes the container that holds the node's volumes. Returns a warning if it cannot be removed.
fn release_volumes(context: &Context, unit: &Installed) -> Result<Option<String>, Failure> {
    let file = unit.flag("--config").map(PathBuf::from).or_else(|| context.global.config.clone());
    let data = unit.flag("--data").map(PathBuf::from).or_else(|| context.global.data.clone());
    // A unit must be removable even if its configuration is gone or broken.
    let Ok(config) = boot::locate_node(file, data) else { return Ok(None) };
    context.block_on(async { Ok(boot::volumes::release(&config).await) })
}

fn drop_in_directory(file: &Path) -> Option<&Path> {
    if file.extension().is_some_and(|extension| extension == "conf") { file.parent() } else { None }
}

fn remove_files(paths: &[PathBuf]) -> Result<Vec<String>, Failure> {
    let remove = |path: &PathBuf| {
        fs::remove_file(path).map_err(|error| failed("remove", path, &error))?;
        if let Some(drop_ins) = drop_in_directory(path) {
            // This fails, as intended, if the administrator has other files in the directory.
            let _ = fs::remove_dir(drop_ins);
        }
        Ok(format!("removed {}", path.display()))
    };
    paths.iter().map(remove).collect()
}

fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    let failure = paths::failed(what, path, error);
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            failure.hint("Run the command as root, or choose another directory with --units DIR")
        }
        io::ErrorKind::NotFound => {
            failure.hint("Check that this host uses systemd. To only show the unit, add --print")
        }
        _ => failure,
    }
}
