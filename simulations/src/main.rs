//! The command line of the simulation. It runs one seed or many, replays a seed line by line, and checks that a seed
//! repeats. `simulations/src/lib.rs` has a map of the code.

use std::{
    fmt, fs,
    io::{self, Write as _},
    process::{Command, ExitCode},
    time::Duration,
};

use clap::{Parser, Subcommand, ValueEnum as _};
use postroad_core::recording::RecordingFile;
use postroad_simulations::{
    event_log::difference,
    lease,
    mesh::{self, table},
    mutation::Mutation,
    recording,
    report::{Report, replay},
    run::{age, run},
    scale,
    scenario::Scenario,
    shrink::shrink,
    survival,
    sweep::sweep,
};
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

/// Whole clusters in one deterministic world: one seed is one world.
#[derive(Parser)]
#[command(name = "simulations", version)]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Runs one seed and reports the outcome. Example: `simulations run 17`
    Run {
        /// The seed.
        seed: u64,
        #[command(flatten)]
        options: Options,
    },
    /// Runs a seed, or a scenario from a file, and prints what happens line by line. Example: `simulations replay 17`
    Replay {
        /// The seed, or a file with a scenario as `sweep` prints it, or with a recording as the console saves it.
        what: String,
        #[command(flatten)]
        options: Options,
    },
    /// Runs many seeds, and shrinks the first that fails. Example: `simulations sweep 200`
    Sweep {
        /// How many seeds.
        count: u64,
        /// The first of them.
        #[arg(long, default_value_t = 1)]
        first: u64,
        #[command(flatten)]
        options: Options,
    },
    /// Runs one seed in two processes and compares what happened, line by line. Example: `simulations meta 17`
    Meta {
        /// The seed.
        #[arg(default_value_t = 1)]
        seed: u64,
    },
    /// Judges a mesh of many servers while things fail, and prints what came of it. Example: `simulations mesh crashes`
    Mesh(Mesh),
    /// Counts what a fleet costs at rest, for a new link and after a relay's death, and fails if a goal is missed.
    /// Example: `simulations scale 200`
    Scale {
        /// How many nodes the fleet has that is compared with one of 50.
        #[arg(default_value_t = 500, value_parser = clap::value_parser!(u16).range(50..=500))]
        nodes: u16,
        /// Runs that fleet alone, and with so many relays.
        #[arg(long, value_parser = clap::value_parser!(u16).range(5..=40))]
        relays: Option<u16>,
    },
    /// Looks for two replicas of a workload in random worlds of the lease protocol. Example: `simulations lease 10000`
    Lease {
        /// How many worlds.
        count: u64,
        /// The seed of the first.
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Builds a mistake into the worlds.
        #[arg(long, value_enum)]
        defect: Option<lease::Defect>,
        /// Builds each mistake in, one after the other, and fails if one is not found.
        #[arg(long, conflicts_with = "defect")]
        defects: bool,
    },
    /// Compares the verdict on what workloads survive with what a loss does to them. Example: `simulations survival 50`
    Survival {
        /// How many fleets.
        count: u64,
        /// The seed of the first.
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Turns on a defect in the code, which the comparison must find. A release build has none.
        #[arg(long, value_enum)]
        mutation: Option<Mutation>,
    },
}

#[derive(clap::Args)]
struct Mesh {
    /// What fails; everything, one after the other, where nothing is given.
    scenario: Option<mesh::Scenario>,
    /// How many servers; 50 and then 200 where nothing is given.
    #[arg(long, value_parser = clap::value_parser!(u16).range(12..=1000))]
    servers: Option<u16>,
    /// Seconds between two probes of a server.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(10..=300))]
    period: u64,
    /// Hours that faults last which make no verdict by themselves.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u64).range(1..=720))]
    hours: u64,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(clap::Args, Clone, Copy)]
struct Options {
    /// Turns on a defect in the code, which the checks must find. A release build has none.
    #[arg(long, value_enum)]
    mutation: Option<Mutation>,
    /// Leaves out every fault.
    #[arg(long)]
    no_faults: bool,
}

/// Logs show the virtual time of their world.
struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:>10.3}", age().as_secs_f64() * 1e3)
    }
}

fn main() -> ExitCode {
    // Off by default: nodes that crash log errors of their disks, and what matters is in the reports.
    let logs = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "off".into());
    tracing_subscriber::fmt().with_env_filter(logs).with_writer(io::stderr).with_timer(VirtualTime).init();
    let done = match Arguments::parse().verb {
        Verb::Run { seed, options } => scenario(seed, options).map(|scenario| show(&run(&scenario, false))),
        Verb::Replay { what, options } => match recording_in(&what) {
            Some(file) => play(&file),
            None => read(&what, options).and_then(|scenario| replay_and_compare(&scenario)),
        },
        Verb::Sweep { count, first, options } => run_seeds(first, count, options),
        Verb::Meta { seed } => compare(seed),
        Verb::Mesh(options) => Ok(run_mesh_scenarios(&options)),
        Verb::Scale { nodes, relays } => compare_sizes(usize::from(nodes), relays.map(usize::from)),
        Verb::Lease { count, first, defects: true, .. } => Ok(find_defects(first, count)),
        Verb::Lease { count, first, defect, .. } => Ok(search_leases(first, count, defect)),
        Verb::Survival { count, first, mutation } => compare_verdicts(first, count, mutation),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn check_mutation(mutation: Option<Mutation>) -> Result<(), String> {
    if mutation.is_some() && !Mutation::POSSIBLE {
        return Err("this build has no mutations; build it without --release, or with --features mutations".to_owned());
    }
    Ok(())
}

fn scenario(seed: u64, options: Options) -> Result<Scenario, String> {
    check_mutation(options.mutation)?;
    let mut scenario = Scenario::draw(seed, options.mutation);
    if options.no_faults {
        scenario.faults.clear();
    }
    Ok(scenario)
}

fn read(what: &str, options: Options) -> Result<Scenario, String> {
    if let Ok(seed) = what.parse() {
        return scenario(seed, options);
    }
    let text = fs::read_to_string(what).map_err(|error| format!("{what}: {error}"))?;
    Scenario::read(&text).map_err(|error| format!("{what}: {error}"))
}

/// The recording in a file, if it is one.
fn recording_in(what: &str) -> Option<RecordingFile> {
    recording::read(&fs::read_to_string(what).ok()?)
}

fn play(file: &RecordingFile) -> Result<bool, String> {
    let played = recording::play(file)?;
    for line in &played.lines {
        println!("{line}");
    }
    let RecordingFile { behavior, path, node, .. } = file;
    match &played.difference {
        None => eprintln!("{} turns of {behavior} {path} on {node}: the effects match the recording", played.turns),
        Some(difference) => eprintln!("{behavior} {path} on {node}: {difference}"),
    }
    Ok(played.difference.is_none())
}

fn show(report: &Report) -> bool {
    println!("{report}");
    report.is_good()
}

/// The event log goes to standard output, everything else to standard error, so that two logs can be compared.
fn replay_and_compare(scenario: &Scenario) -> Result<bool, String> {
    let report = run(scenario, true);
    let mut out = io::BufWriter::new(io::stdout().lock());
    for line in &report.event_log.text {
        writeln!(out, "{line}").map_err(|error| error.to_string())?;
    }
    out.flush().map_err(|error| error.to_string())?;
    eprintln!("{report}");
    Ok(report.is_good())
}

fn run_seeds(first: u64, count: u64, options: Options) -> Result<bool, String> {
    scenario(first, options)?;
    let mut bad = None;
    let mut seeds = 0_u64;
    let mut lasted = 0.0;
    let mut took = 0.0;
    sweep(first, count, options.mutation, |report| {
        seeds += 1;
        lasted += report.lasted.as_secs_f64();
        took += report.took.as_secs_f64();
        if !show(report) {
            bad = Some(report.clone());
        }
        report.is_good()
    });
    let speed = lasted / f64::max(took, 1e-9);
    println!("{seeds} seeds, {lasted:.0} virtual seconds, {speed:.1} virtual seconds per second per CPU");
    let Some(report) = bad else { return Ok(true) };
    // The cause of a planted defect is known.
    if options.mutation.is_some() {
        return Ok(false);
    }
    println!("shrinking seed {}", report.scenario.seed);
    let min = shrink(&report, |scenario| println!("  still fails with {} faults", scenario.faults.len()));
    println!("the smallest scenario that fails, for `simulations replay FILE`:\n{}", min.text());
    println!("{}", replay(&report.scenario));
    Ok(false)
}

fn compare(seed: u64) -> Result<bool, String> {
    let own = std::env::current_exe().map_err(|error| format!("cannot find the path of this executable: {error}"))?;
    let event_log = || {
        let output = Command::new(&own).args(["replay", &seed.to_string()]).output();
        let output = output.map_err(|error| format!("cannot run {}: {error}", own.display()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok::<_, String>(text.lines().map(str::to_owned).collect::<Vec<_>>())
    };
    let one = event_log()?;
    let other = event_log()?;
    match difference(&one, &other) {
        None if one.is_empty() => Err(format!("seed {seed} left no event log")),
        None => {
            println!("seed {seed}: {} lines, identical in both processes", one.len());
            Ok(true)
        }
        Some((line, here, there)) => {
            println!("seed {seed} differs from line {line} on:");
            for before in &one[line.saturating_sub(6)..line - 1] {
                println!("    {before}");
            }
            println!("  - {}\n  + {}", here.unwrap_or("(the end)"), there.unwrap_or("(the end)"));
            Ok(false)
        }
    }
}

fn run_mesh_scenarios(options: &Mesh) -> bool {
    let sizes = options.servers.map_or_else(|| vec![50, 200], |servers| vec![usize::from(servers)]);
    let scenarios = options.scenario.map_or_else(|| mesh::Scenario::ALL.to_vec(), |scenario| vec![scenario]);
    let plan = |(servers, scenario)| mesh::Plan {
        scenario,
        servers,
        period: Duration::from_secs(options.period),
        lasting: Duration::from_hours(options.hours),
        seed: options.seed,
    };
    let all = sizes.iter().flat_map(|servers| scenarios.iter().map(|scenario| (*servers, *scenario)));
    let outcomes = mesh::run_all(&all.map(plan).collect::<Vec<_>>());
    print!("{}", table::text(&outcomes));
    outcomes.iter().all(|outcome| outcome.missed_bounds().is_empty())
}

fn compare_sizes(nodes: usize, relays: Option<usize>) -> Result<bool, String> {
    let size = scale::Size::of(nodes);
    let sizes = match relays {
        Some(relays) => vec![scale::Size { relays, ..size }],
        None if nodes == 50 => vec![size],
        None => vec![scale::Size::of(50), size],
    };
    let columns = sizes.into_iter().map(scale::measure).collect::<Result<Vec<_>, _>>()?;
    print!("{}", scale::table::text(&columns));
    let missed = scale::table::missed_goals(&columns);
    for goal in &missed {
        println!("missed: {goal}");
    }
    Ok(missed.is_empty())
}

fn search_leases(first: u64, count: u64, defect: Option<lease::Defect>) -> bool {
    let total = lease::sweep(first, count, defect);
    let lease::Total { worlds, faults, starts, broken } = &total;
    println!("{worlds} runs with {faults} faults and {starts} starts");
    match broken {
        Some(outcome) => println!("{outcome}"),
        None => println!("two replicas never ran at the same time, and no other guarantee was violated"),
    }
    broken.is_none()
}

fn compare_verdicts(first: u64, count: u64, mutation: Option<Mutation>) -> Result<bool, String> {
    check_mutation(mutation)?;
    let failed = survival::first_failure(first, count, mutation);
    match &failed {
        Some(report) => println!("{report}"),
        None => println!("in {count} fleets, each workload's verdict correctly predicted the effect of the loss"),
    }
    Ok(failed.is_none())
}

/// Whether the checks find every mistake.
fn find_defects(first: u64, count: u64) -> bool {
    let is_found = |defect: &lease::Defect| {
        let found = lease::sweep(first, count, Some(*defect)).broken;
        match &found {
            Some(outcome) => println!("{defect:?}: {outcome}"),
            None => println!("{defect:?}: NOT FOUND in {count} runs"),
        }
        found.is_some()
    };
    lease::Defect::value_variants().iter().filter(|defect| !is_found(defect)).count() == 0
}
