//! Fuzzes corrupted database files. This cannot run under libFuzzer, because redb may panic on a corrupted page and
//! libFuzzer does not let the store catch the panic.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
};

use postroad_fuzz_targets::mutation::edited;
use postroad_store::{Databases, Disk, DiskFile, KeyWrite, Table, TimeFloor, WriteMode};

use super::Numbers;

/// An in-memory disk.
#[derive(Clone, Debug, Default)]
struct Files(Arc<Mutex<BTreeMap<String, Arc<File>>>>);

#[derive(Debug, Default)]
struct File(Mutex<Vec<u8>>);

impl Disk for Files {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::clone(self.0.lock().unwrap().entry(name.to_owned()).or_default()) as Arc<dyn DiskFile>)
    }
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let bytes = self.0.lock().unwrap();
        let end = offset.checked_add(out.len() as u64).filter(|end| *end <= bytes.len() as u64);
        let end = end.ok_or(io::ErrorKind::UnexpectedEof)?;
        out.copy_from_slice(&bytes[offset as usize..end as usize]);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut bytes = self.0.lock().unwrap();
        let end = offset as usize + data.len();
        let length = bytes.len().max(end);
        bytes.resize(length, 0);
        bytes[offset as usize..end].copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        // A real disk has a limited size too, so a corrupted length is rejected.
        if length > 64 << 20 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.lock().unwrap().resize(length as usize, 0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

fn good() -> BTreeMap<String, Vec<u8>> {
    let files = Files::default();
    let databases = Databases::open(&files, WriteMode::Inline).unwrap();
    for number in 0..50_u8 {
        let put = |table| KeyWrite { table, key: vec![number], value: Some(vec![number; 100]) };
        databases.node.write(vec![put(Table::Identity), put(Table::Setting)]).unwrap();
    }
    drop(databases);
    let files = files.0.lock().unwrap();
    files.iter().map(|(name, file)| (name.clone(), file.0.lock().unwrap().clone())).collect()
}

/// Repeatedly corrupts one file of a valid directory. Opening and reading everything must either succeed or report the
/// corrupted file. No corrupted page may be read as valid, so every value must be one that was written.
pub(crate) fn altered_databases_open_or_report_an_error(count: usize) {
    let good = good();
    let names: Vec<&String> = good.keys().collect();
    let mut numbers = Numbers(88);
    let mut opened = 0;
    let mut refused = 0;
    // Silence the panics that the store catches, which would flood the output.
    let output = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    for round in 0..count {
        let name = names[round % names.len()];
        let mut bytes = good[name].clone();
        // Alternate between corrupting the first pages, which hold the structure, and corrupting any position.
        let window = if round % 2 == 0 { 12 << 10 } else { bytes.len() };
        let from = numbers.below(bytes.len().min(window));
        let end = (from + 64).min(bytes.len());
        let damage = edited(&bytes[from..end], &numbers.bytes(12));
        let length = damage.len().min(end - from);
        bytes[from..from + length].copy_from_slice(&damage[..length]);
        if round % 7 == 0 {
            bytes.truncate(from);
        }
        let files = Files::default();
        for (other, content) in &good {
            let content = if other == name { &bytes } else { content };
            files.0.lock().unwrap().insert(other.clone(), Arc::new(File(Mutex::new(content.clone()))));
        }
        match Databases::open(&files, WriteMode::Inline) {
            Ok(databases) => {
                opened += 1;
                for table in Table::ALL {
                    for (key, value) in databases.node.list(table).unwrap_or_default() {
                        assert!(value.len() == 100 && value.iter().all(|byte| [*byte] == key[..]), "{table:?} {key:?}");
                    }
                }
                let _ = TimeFloor::load(&databases.node);
            }
            Err(error) => {
                refused += 1;
                assert!(!error.to_string().is_empty());
            }
        }
    }
    std::panic::set_hook(output);
    assert!(opened > 0 && refused > 0, "{opened} opened, {refused} rejected");
}
