//! Runs the fuzz targets without libFuzzer. Each gets a few thousand deterministic inputs, both nearly valid and
//! random. A target must not panic, violate an invariant or exceed the memory limit. `tests/fuzz/` runs the same
//! targets with coverage guidance.

mod stored;

use std::{any::type_name, env, fs, panic, path::PathBuf, process::Command};

use postroad_fuzz_targets::{
    authority, certificate, config, copier_frames, copier_journal, dns, http, identity, lane, media, mutation, packet,
    proxy_header, refusal, snapshot, tcp_packets, token, wire,
};
use postroad_test_support::again;

/// The memory limit for this process. It allows for two copies of the largest decoded message, and for the tests
/// themselves.
const RESIDENT_MAX: u64 = 400 << 20;

/// Selects the single target that a child process runs.
const TARGET_VARIABLE: &str = "POSTROAD_TEST_FUZZ_TARGET";

/// A deterministic pseudorandom number generator.
struct Numbers(u64);

impl Numbers {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    fn below(&mut self, end: usize) -> usize {
        (self.next() % end.max(1) as u64) as usize
    }

    fn bytes(&mut self, max: usize) -> Vec<u8> {
        let length = self.below(max + 1);
        (0..length).map(|_| self.next() as u8).collect()
    }
}

/// Writes the seeds as the corpus of the target `T`, if `.ci/fuzz` requests that.
fn write_corpus<T>(seeds: &[Vec<u8>]) {
    let Some(corpus) = env::var_os("POSTROAD_FUZZ_CORPUS") else { return };
    // A target is the `run` function of the module with the target's name.
    let directory = PathBuf::from(corpus).join(type_name::<T>().rsplit("::").nth(1).unwrap());
    fs::create_dir_all(&directory).unwrap();
    let is_read = |seed: &&Vec<u8>| !directory.ends_with("wire") || wire::READERS[usize::from(seed[0])](&seed[1..]);
    for seed in seeds.iter().filter(is_read) {
        fs::write(directory.join(data_encoding::HEXLOWER.encode(&postroad_trust::sha256(&[seed])[..8])), seed).unwrap();
    }
}

/// Runs a target in its own process, because the peak memory of this process depends on which other checks are running.
fn fuzz<T: Fn(&[u8]) + panic::RefUnwindSafe>(target: T, seeds: &[Vec<u8>], count: usize) {
    let name = type_name::<T>();
    let Some(wanted) = env::var_os(TARGET_VARIABLE) else {
        again::run(Command::new(env::current_exe().unwrap()).env(TARGET_VARIABLE, name));
        return;
    };
    if wanted == name {
        run_inputs(target, seeds, count);
    }
}

/// Runs a target on `count` inputs: the seeds, mutations of them, and random bytes.
fn run_inputs<T: Fn(&[u8]) + panic::RefUnwindSafe>(target: T, seeds: &[Vec<u8>], count: usize) {
    write_corpus::<T>(seeds);
    let mut numbers = Numbers(0x9e37_79b9_7f4a_7c15);
    for number in 0..count {
        let seed = if seeds.is_empty() { &[][..] } else { &seeds[numbers.below(seeds.len())] };
        let input = match number {
            0..100 if number < seeds.len() => seeds[number].clone(),
            _ if seed.is_empty() || number % 4 == 0 => numbers.bytes(600),
            _ => {
                let edits = numbers.bytes(16);
                mutation::edited(seed, &edits)
            }
        };
        if let Err(reason) = panic::catch_unwind(|| target(&input)) {
            eprintln!("input {number}: {input:02x?}");
            panic::resume_unwind(reason);
        }
    }
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak: u64 = peak.split_whitespace().next().unwrap().parse().unwrap();
    assert!(peak << 10 < RESIDENT_MAX, "peak RSS is {peak} KiB");
}

/// The golden messages, each combined with every message kind. The first byte of an input selects the kind.
fn messages() -> Vec<Vec<u8>> {
    let lines = include_str!("../../cluster/tests/golden.txt").lines().filter(|line| !line.starts_with('#'));
    let messages = lines.filter_map(|line| line.split_once(' ')).map(|(_, hex)| {
        let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(digits).collect::<Vec<u8>>()
    });
    let messages: Vec<Vec<u8>> = messages.collect();
    let as_each = |kind: usize| messages.iter().map(move |message| [&[kind as u8][..], message].concat());
    (0..wire::READERS.len()).flat_map(as_each).collect()
}

#[test]
fn messages_of_every_protocol() {
    let seeds = messages();
    let read = seeds.iter().filter(|seed| wire::READERS[usize::from(seed[0])](&seed[1..])).count();
    assert!(read >= 60, "only {read} golden messages were decoded");
    fuzz(wire::run, &seeds, 60_000);
}

// A few bytes may claim to be a list of billions of elements. No memory may be allocated for the missing elements.
#[test]
fn survives_forged_length_prefixes() {
    let mut seeds = Vec::new();
    for kind in 0..wire::READERS.len() as u8 {
        for variant in 0..24 {
            for length in [0xfb_u8, 0xfc, 0xfd] {
                seeds.push([&[kind, 1, variant, length][..], &[0xff; 40]].concat());
                seeds.push([&[kind, 1, variant, 1, length][..], &[0xff; 40]].concat());
            }
        }
    }
    fuzz(wire::run, &seeds, 20_000);
}

#[test]
fn packets_at_relays_and_nodes() {
    let seeds: Vec<Vec<u8>> = (1..40_u8)
        .map(|number| {
            let buffer = |kind: u8, flags: u8| {
                let packet: Vec<u8> = [kind, flags, 1, 0].into_iter().chain(std::iter::repeat_n(number, 60)).collect();
                [&[63, 0, 1 + number % 2, 48][..], &packet, &packet, &packet].concat()
            };
            [buffer(1 + number % 4, 2), buffer(0x40, 0), buffer(2, 6)].concat()
        })
        .collect();
    fuzz(packet::run, &seeds, 1_500);
    fuzz(tcp_packets::run, &[[&[0, 16][..], &[9; 16], &[1, 0], &[7; 256]].concat()], 5_000);
}

#[test]
fn lane_greetings_records_and_messages() {
    let messages = (1..=6).flat_map(|kind| [0, kind, 0, 0, 0, 0, 0, 0, 0]).collect();
    fuzz(lane::run, &[b"\x03postroad lane v112345678".to_vec(), vec![0; 100], messages], 10_000);
}

#[test]
fn tokens_certificates_and_signed_data() {
    fuzz(token::run, &[vec![0; 8]], 4_000);
    fuzz(certificate::run, &[vec![0, 9, 0, 0, 5], vec![1, 9, 0, 0, 5]], 3_000);
    fuzz(snapshot::run, &[vec![9, 0, 0, 5]], 4_000);
    fuzz(authority::run, &[vec![9, 0, 0, 5]], 3_000);
}

#[test]
fn proxy_headers_and_client_handshakes() {
    let seeds: Vec<Vec<u8>> = (0..8).map(|kind| vec![kind, 10, 2, 3, 77, 8, 9, 1, 255]).collect();
    fuzz(proxy_header::run, &seeds, 20_000);
    fuzz(refusal::run, &[vec![0, 3, 9], b"\0\0\0\x08\x04\xd2\x16\x2f".to_vec()], 20_000);
}

#[test]
fn configuration_and_stored_identities() {
    let mut seeds = vec![b"[listen]\nrelay = \"0.0.0.0:9443\"\n[link]\nflow_wait_seconds = 60\n".to_vec()];
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cases/config")).unwrap() {
        seeds.push(fs::read(entry.unwrap().path()).unwrap());
    }
    fuzz(config::run, &seeds, 3_000);
    let stored = [&b"\x01\x07harbour\x07\x03web\x01\x02"[..], &[5; 32], &[0; 4], &[6; 32]].concat();
    assert!(postroad_core::codec::decode::<postroad_actors::identity::NodeIdentity>(&stored).is_ok());
    fuzz(identity::run, &[stored], 10_000);
}

#[test]
fn replica_responses_and_ingress_requests() {
    fuzz(http::run, &http::seeds(), 10_000);
}

#[test]
fn dns_requests() {
    fuzz(dns::run, &dns::requests(), 20_000);
}

#[test]
fn media_messages_and_streams() {
    fuzz(media::run, &media::seeds(), 20_000);
}

#[test]
fn owner_and_standby_frames() {
    fuzz(copier_frames::run, &copier_frames::seeds(), 3_000);
}

#[test]
fn standby_journals() {
    fuzz(copier_journal::run, &copier_journal::seeds(), 1_500);
}

// `fuzz` runs only the first hundred seeds unmodified, so run all of them here.
#[test]
fn journal_is_recovered_or_rejected_at_every_crash_point() {
    for seed in copier_journal::seeds() {
        copier_journal::run(&seed);
    }
}

#[test]
fn database_files() {
    stored::altered_databases_open_or_report_an_error(400);
}
