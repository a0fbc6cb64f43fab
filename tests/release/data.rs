//! Tests copies, moves, promotions and restores of real databases under write load, on real container engines and on
//! disks that lose power.
//!
//! `POSTROAD_DATA_ROUNDS=3` checks fewer copies than the usual 20.

mod backups;
mod bank;
mod copies;
mod disk;
mod mounted;
mod power;
mod previous;
mod promotions;
mod repositories;
mod restores;
mod second_writers;
mod shop;
mod small_disks;
