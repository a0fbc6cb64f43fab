//! The probe for custom engines. The configuration defines one query and the meaning of its columns.

use std::net::SocketAddr;

use postroad_cluster::balancer::{
    database::evidence::{Gaps, Position, ProbeAnswer, ProbeError, ProbeErrorKind, Replica, Role, Sessions},
    limits::REPLICAS_MAX,
};

use super::row::{Row, number, only, text, yes};

/// The query of a custom probe and the names of its result columns. An optional column that is not named gets a default
/// value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Columns {
    pub query: String,
    /// The column with the node's id.
    pub identity: String,
    pub epoch: String,
    pub role: String,
    /// The value of the role column on a primary.
    pub role_primary: String,
    /// The value of the role column on a secondary.
    pub role_secondary: String,
    /// The value of the role column on a standalone server.
    pub role_none: String,
    /// The column that shows whether the node accepts writes.
    pub writable: Option<String>,
    /// The column with the replicas that stream from the node.
    pub replicas: Option<String>,
    /// The column with the node's log position.
    pub position: Option<String>,
    /// The column with the number of open connections.
    pub connections: Option<String>,
    pub connections_max: Option<String>,
    /// The column with the number of active sessions.
    pub active: Option<String>,
}

impl Columns {
    /// Converts the query result to a probe response.
    ///
    /// # Errors
    /// Fails if a column is missing or invalid.
    pub(super) fn parse_rows(&self, address: SocketAddr, rows: &[Row]) -> Result<ProbeAnswer, ProbeError> {
        let row = only(rows.to_vec())?;
        let role = self.role(text(&row, &self.role)?)?;
        let optional = |column: &Option<String>| column.as_ref().map(|column| number(&row, column)).transpose();
        Ok(ProbeAnswer {
            address,
            identity: Some(text(&row, &self.identity)?.to_owned()),
            server: None,
            cluster: None,
            role,
            writable: match &self.writable {
                Some(column) => yes(&row, column)?,
                None => role != Role::Secondary,
            },
            epoch: number(&row, &self.epoch)?,
            connections: optional(&self.connections)?.unwrap_or_default(),
            connections_max: optional(&self.connections_max)?.unwrap_or(u64::MAX),
            active: optional(&self.active)?.unwrap_or_default(),
            position: optional(&self.position)?.map(Position::bytes),
            replicas: match &self.replicas {
                Some(column) => {
                    replicas(row.get(&column.to_lowercase()).cloned().flatten().unwrap_or_default().as_str())
                }
                None => Vec::new(),
            },
            streams_as: None,
            refused: None,
            version: "custom".to_owned(),
            gaps: Gaps::default(),
            sessions: Sessions::default(),
            galera: None,
        })
    }

    fn role(&self, word: &str) -> Result<Role, ProbeError> {
        let words = [
            (&self.role_primary, Role::Primary),
            (&self.role_secondary, Role::Secondary),
            (&self.role_none, Role::None),
        ];
        let known = words.iter().find(|(known, _)| known.eq_ignore_ascii_case(word.trim()));
        known.map(|(_, role)| *role).ok_or_else(|| {
            let expected = format!("{}, {} or {}", self.role_primary, self.role_secondary, self.role_none);
            ProbeError::new(ProbeErrorKind::Answer, format_args!("its role is {word:?}, expected {expected}"))
        })
    }
}

fn replicas(list: &str) -> Vec<Replica> {
    let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
    names.take(REPLICAS_MAX).map(|name| Replica::Identity(name.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> Columns {
        let name = |name: &str| name.to_owned();
        Columns {
            query: name("SELECT 1"),
            identity: name("id"),
            epoch: name("term"),
            role: name("part"),
            role_primary: name("leader"),
            role_secondary: name("follower"),
            role_none: name("single"),
            writable: Some(name("open")),
            replicas: Some(name("behind")),
            position: None,
            connections: None,
            connections_max: None,
            active: None,
        }
    }

    fn row(part: &str, term: &str) -> Row {
        let texts = [("id", "n1"), ("term", term), ("part", part), ("open", "1"), ("behind", "n2, n3,")];
        texts.iter().map(|(column, text)| ((*column).to_owned(), Some((*text).to_owned()))).collect()
    }

    #[test]
    fn reads_the_configured_columns() {
        let address = "10.0.0.1:3306".parse().unwrap();
        let response = columns().parse_rows(address, &[row("Leader", "7")]).unwrap();
        assert_eq!(
            (response.identity.as_deref(), response.role, response.epoch, response.writable),
            (Some("n1"), Role::Primary, 7, true)
        );
        assert_eq!(response.replicas, [Replica::Identity("n2".into()), Replica::Identity("n3".into())]);
        let refused = |rows: &[Row]| columns().parse_rows(address, rows).unwrap_err().detail;
        assert_eq!(refused(&[row("boss", "7")]), "its role is \"boss\", expected leader, follower or single");
        assert_eq!(refused(&[row("leader", "x")]), "column term is \"x\", not an integer");
        assert_eq!(refused(&[]), "the query returned no rows");
        assert_eq!(refused(&[row("leader", "7"), row("leader", "7")]), "the query returned 2 rows instead of one");
        let mut without = row("leader", "7");
        without.remove("term");
        assert_eq!(refused(&[without]), "column term is missing; the columns are behind, id, open, part");
    }
}
