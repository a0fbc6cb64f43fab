//! The console's HTML pages, with one module per page and a shared frame. They are readable without JavaScript or CSS.

pub mod actions;
pub mod actor;
pub mod actors;
pub(super) mod adoptable;
mod alerts;
pub mod control;
pub mod explain;
mod frame;
pub mod health;
pub(super) mod host;
mod logs;
pub mod media;
pub(super) mod operation;
pub mod overview;
mod parts;
pub(super) mod summary;
mod table;
pub mod topology;
pub mod trace;
pub mod traffic;
pub mod tree;
pub mod update;
pub mod workload;

pub use frame::{Frame, failure, inner, page};

use super::page::Page;

/// All pages. `frame.rs` groups them into the tabs of the navigation bar.
pub const PAGES: &[Page] = &[
    overview::PAGE,
    host::PAGE,
    traffic::LINKS,
    traffic::ADDRESSES,
    traffic::BALANCERS,
    topology::PAGE,
    control::PAGE,
    health::PAGE,
    workload::PAGE,
    workload::DETAIL,
    workload::ROLLOUTS,
    media::PAGE,
    update::PAGE,
    explain::PAGE,
    tree::PAGE,
    actors::PAGE,
    actor::PAGE,
    trace::PAGE,
    actions::PAGE,
];

/// The page at a path.
pub fn page_at(path: &str) -> Option<&'static Page> {
    PAGES.iter().find(|page| page.is_at(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_paths_and_keys_are_unique_and_digit_keys_are_consecutive() {
        for (index, page) in PAGES.iter().enumerate() {
            for other in &PAGES[index + 1..] {
                assert!(!page.is_at(other.path) && !other.is_at(page.path), "{} and {}", page.path, other.path);
                assert!(page.key.is_none() || page.key != other.key, "{} and {}", page.path, other.path);
                assert!(page.terminal_key.is_none() || page.terminal_key != other.terminal_key, "{}", page.path);
            }
        }
        let mut digits: Vec<char> =
            PAGES.iter().filter_map(|page| page.terminal_key).filter(char::is_ascii_digit).collect();
        digits.sort_unstable();
        assert!(digits.into_iter().eq('1'..='9'));
    }
}
