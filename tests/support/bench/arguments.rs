//! Parses the arguments of a benchmark, which are step names and the word `quick`.

use std::process::ExitCode;

/// Calls `measure` with the selected steps (all by default) and with whether `quick` was given.
pub fn run(steps: &[&str], measure: impl FnOnce(&[&str], bool) -> Result<(), String>) -> ExitCode {
    // `cargo bench` adds a flag of its own.
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    if let Some(unknown) = words.iter().find(|word| *word != "quick" && !steps.contains(&word.as_str())) {
        eprintln!("unknown step {unknown}; the steps are {} and quick", steps.join(", "));
        return ExitCode::from(2);
    }
    let is_named = |name: &str| words.iter().any(|word| word == name);
    let chosen: Vec<&str> = steps.iter().copied().filter(|step| is_named(step)).collect();
    match measure(if chosen.is_empty() { steps } else { &chosen }, is_named("quick")) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::FAILURE
        }
    }
}
