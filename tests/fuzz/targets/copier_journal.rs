//! Fuzzes a standby that starts with a corrupted journal. The first byte selects the point at which it stopped, the
//! second selects what is corrupted, and the rest are the mutations.

use postroad_copier::with_prefix;

use super::{
    host::{OWN, SimDataHost, block_on, file_tree},
    mutation::edited,
    story::{Call, RECORDING, run_exchange},
};

/// What is corrupted. Each higher number selects a journal message, which gets a valid hash after it is mutated.
const BLOCKS: u8 = 0;
const JOURNAL: u8 = 1;
const FORGED: u8 = 2;

/// A journal has four messages here: its start, the renames, the operations and its end.
const DAMAGES: u8 = FORGED + 4;

/// The seeds for each stopping point: no corruption, a flipped bit in a block, a truncation, a rename from
/// `../der/file`, and a changed operation.
pub fn seeds() -> Vec<Vec<u8>> {
    let damages: [&[u8]; 5] = [
        &[JOURNAL],
        &[BLOCKS, 0, 0, 0, 2],
        &[JOURNAL, 150, 0, 0, 4],
        &[FORGED + 1, 16, 0, b'.', 0, 17, 0, b'.', 0, 18, 0, b'/', 0],
        &[FORGED + 2, 30, 0, 0, 2],
    ];
    let count = u8::try_from(RECORDING.snapshots.len()).expect("the number of crash points should fit in a byte");
    (0..count).flat_map(|crash_point| damages.map(|damage| [&[crash_point][..], damage].concat())).collect()
}

fn forged(mut journal: &[u8], number: usize, edits: &[u8]) -> Vec<u8> {
    let mut bodies = Vec::new();
    // Each message is preceded by its length and hash.
    while let Some((prefix, rest)) = journal.split_first_chunk::<20>() {
        let (body, later) = rest.split_at(u32::from_le_bytes(std::array::from_fn(|at| prefix[at])) as usize);
        bodies.push(body.to_vec());
        journal = later;
    }
    bodies[number] = edited(&bodies[number], edits);
    bodies.iter().flat_map(|body| with_prefix(body)).collect()
}

pub fn run(data: &[u8]) {
    let [crash_point, damage, edits @ ..] = data else { return };
    let damage = *damage % DAMAGES;
    let is_forged = damage >= FORGED;
    let story = &*RECORDING;
    let mut disk = story.snapshots[usize::from(*crash_point) % story.snapshots.len()].clone();
    let name = if damage == BLOCKS { "blocks" } else { "journal" };
    let file = disk
        .find(OWN, name.as_bytes())
        .expect("the journal should be written after its blocks and removed before them");
    let good = disk.inode(file).body.content.bytes();
    let bad = if is_forged { forged(&good, usize::from(damage - FORGED), edits) } else { edited(&good, edits) };
    disk.resize(file, 0);
    disk.modify(file).content.write(0, &bad);

    let before = file_tree(&disk);
    let standby = SimDataHost::new(disk);
    let has_copy = block_on(standby.has_copy());
    let after = file_tree(&standby.disk());
    let is_generation = story.generations.contains(&after);
    assert!(bad != good || has_copy == Ok(true), "an intact journal should preserve the copy: {has_copy:?}");
    assert!(has_copy != Ok(true) || is_generation, "accepted a corrupt copy: {after:?}");
    // A forged journal may be applied, or fail halfway. The only requirement is that its files do not count as a copy.
    if is_forged {
        return;
    }
    assert!(is_generation || after == before, "the journal was partly applied: {after:?}");
    if !has_copy.expect("corruption should not prevent a standby from starting") {
        block_on(run_exchange(&SimDataHost::new(story.owner.clone()), Call::Send, &standby));
        assert_eq!(file_tree(&standby.disk()), story.generations[1], "the next copy should repair the files");
    }
}
