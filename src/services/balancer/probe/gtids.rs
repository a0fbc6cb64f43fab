//! Parses the global transaction ids (GTIDs) of MySQL and MariaDB servers, and counts how many transactions a replica
//! shares with its primary.

use std::{collections::BTreeMap, ops::RangeInclusive};

#[derive(Debug)]
pub(super) enum Gtids {
    Mysql {
        server: String,
        /// The transaction numbers of each source, which is identified by a server UUID and a tag. The server lists
        /// them in ascending order.
        sources: BTreeMap<(String, String), Vec<RangeInclusive<u64>>>,
    },
    Mariadb {
        server: u64,
        /// The last transaction of each domain.
        position: Vec<Gtid>,
        /// The last transactions of each server in each domain, as far as they are known.
        known: Vec<Gtid>,
    },
}

/// A MariaDB transaction id.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gtid {
    domain: u64,
    server: u64,
    number: u64,
}

impl Gtids {
    /// Reads a set such as `UUID:1-123:130,UUID:1-7:TAG:1-2`.
    pub(super) fn parse_mysql(server: &str, set: &str) -> Option<Self> {
        let mut sources: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for element in elements(set) {
            let mut parts = element.split(':').map(str::trim);
            let uuid = parts.next()?;
            let mut tag = "";
            for part in parts {
                if part.starts_with(|ch: char| ch.is_ascii_alphabetic() || ch == '_') {
                    tag = part;
                    continue;
                }
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                let numbers = first.parse::<u64>().ok()?..=last.parse().ok()?;
                if numbers.is_empty() {
                    return None;
                }
                sources.entry((uuid.to_owned(), tag.to_owned())).or_default().push(numbers);
            }
        }
        Some(Self::Mysql { server: server.to_owned(), sources })
    }

    /// Reads lists such as `0-1-123,1-1-7`.
    pub(super) fn parse_mariadb(server: &str, position: &str, known: &str) -> Option<Self> {
        Some(Self::Mariadb { server: server.parse().ok()?, position: parse_list(position)?, known: parse_list(known)? })
    }

    pub(super) fn count(&self) -> u64 {
        match self {
            Self::Mysql { sources, .. } => sum(sources.values().flatten().map(|numbers| overlap(numbers, numbers))),
            Self::Mariadb { position, .. } => sum(position.iter().map(|last| last.number)),
        }
    }

    /// Counts a replica's transactions that the primary also has. Local transactions and those from other sources are
    /// excluded, because they would hide lag. Transactions that originated on the primary always count, because the
    /// primary may have written them since it was last probed.
    pub(super) fn count_shared_with(&self, primary: &Self) -> u64 {
        match (self, primary) {
            (Self::Mysql { sources: applied, .. }, Self::Mysql { server, sources: written }) => {
                sum(applied.iter().filter_map(|(source, numbers)| {
                    let primary_numbers = if source.0 == *server { numbers } else { written.get(source)? };
                    Some(count_common(numbers, primary_numbers))
                }))
            }
            (Self::Mariadb { known: applied, .. }, Self::Mariadb { server, position, known }) => {
                sum(position.iter().map(|last| reached_in_domain(applied, *server, *last, known)))
            }
            _ => 0,
        }
    }
}

/// Returns a replica's progress in the domain of the primary's `last` transaction. Sequence numbers are only ordered
/// within one server, and unrelated servers share domain 0 by default. Transactions therefore count only if they come
/// from a server that the primary also has transactions from.
fn reached_in_domain(applied: &[Gtid], primary: u64, last: Gtid, primary_gtids: &[Gtid]) -> u64 {
    let own = applied.iter().filter(|gtid| gtid.domain == last.domain && gtid.server == primary);
    let mut reached = own.map(|gtid| gtid.number).max().unwrap_or_default();
    for written in primary_gtids {
        if written.domain != last.domain || written.number > last.number {
            continue;
        }
        for gtid in applied.iter().filter(|gtid| gtid.domain == written.domain && gtid.server == written.server) {
            reached = reached.max(gtid.number.min(written.number));
        }
    }
    reached
}

fn count_common(mut left: &[RangeInclusive<u64>], mut right: &[RangeInclusive<u64>]) -> u64 {
    let mut count: u64 = 0;
    while let (Some(one), Some(other)) = (left.first(), right.first()) {
        count = count.saturating_add(overlap(one, other));
        if one.end() < other.end() {
            left = &left[1..];
        } else {
            right = &right[1..];
        }
    }
    count
}

fn overlap(one: &RangeInclusive<u64>, other: &RangeInclusive<u64>) -> u64 {
    let first = *one.start().max(other.start());
    let last = *one.end().min(other.end());
    last.saturating_add(1).saturating_sub(first)
}

fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

fn elements(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|element| !element.is_empty())
}

fn parse_list(list: &str) -> Option<Vec<Gtid>> {
    let parse = |text: &str| {
        let mut numbers = text.split('-').map(|number| number.parse::<u64>().ok());
        Some(Gtid { domain: numbers.next()??, server: numbers.next()??, number: numbers.next()?? })
    };
    elements(list).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_replica_counts_only_gtids_shared_with_its_primary() {
        let primary = Gtids::parse_mysql("p", "a:1-5:9:nightly:1-3,\nb:1-2").unwrap();
        assert_eq!(primary.count(), 11);
        for (applied, shared) in
            [("", 0), ("a:1-3,c:1-900", 3), ("p:1-20", 20), ("a:1:3-20,b:1-900", 7), ("a:_x:1-9:nightly:2-9", 2)]
        {
            assert_eq!(Gtids::parse_mysql("r", applied).unwrap().count_shared_with(&primary), shared, "{applied}");
        }
        assert!(Gtids::parse_mysql("p", "a:5-1").is_none());
    }

    #[test]
    fn mariadb_replica_counts_only_gtids_shared_with_its_primary() {
        // Server 2 has taken over from server 1, and has not written in domain 7 yet.
        let primary = Gtids::parse_mariadb("2", "0-2-120,7-1-4", "0-1-100,0-2-120,7-1-4").unwrap();
        assert_eq!(primary.count(), 124);
        for (applied, shared) in
            [("", 0), ("0-2-125,7-2-5", 130), ("0-2-110,3-9-900", 110), ("0-9-900,0-2-110", 110), ("0-1-900", 100)]
        {
            let replica = Gtids::parse_mariadb("3", applied, applied).unwrap();
            assert_eq!(replica.count_shared_with(&primary), shared, "{applied}");
        }
        assert!(Gtids::parse_mariadb("1", "nonsense", "").is_none());
    }
}
