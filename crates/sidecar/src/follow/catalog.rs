//! What the catalog says about a followed table, and its place in the publication.

use std::time::Duration;

use tokio_postgres::types::Type;

use crate::config::{Config, Mapping};
use crate::connection::{Connection, Limits, Query, Value};
use crate::failure::Failure;
use crate::follow::key::KeyColumn;
use crate::follow::sql;
use crate::retry::warn_rarely;
use crate::sql::Name;

pub const LIMITS: Limits =
    Limits { statement: Duration::from_secs(5), lock: Duration::from_secs(3) };

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    pub key: Vec<KeyColumn>,
    /// The OIDs of the table and its partitions.
    pub members: Vec<u32>,
    /// The quoted names that the publication lacks.
    pub unpublished: Vec<String>,
    /// Why the table must not be published, or its changes would be incomplete.
    pub obstacles: Vec<String>,
}

impl Description {
    pub async fn read(
        connection: &Connection,
        config: &Config,
        mapping: &Mapping,
    ) -> Result<Self, Failure> {
        let table = mapping.followed_table().expect("only followed tables are described");
        let (name, publication) = (table.to_string(), &config.following.publication);
        let (column, two) = (mapping.table().map(|it| it.key.last()), [Type::TEXT, Type::TEXT]);
        let work = async {
            let key = read_key(connection, table, column).await?;
            let query = Query::unnamed(sql::MEMBERS, &two);
            let members = connection.query(&query, &[&name, publication]).await?;
            let columns: Vec<_> = key.iter().map(|it| &it.name[..]).collect();
            let obstacles = match key.is_empty() {
                true => vec![format!("the table {table} does not exist, or has no primary key")],
                false => {
                    let types = [Type::TEXT, Type::TEXT, Type::TEXT_ARRAY];
                    let query = Query::unnamed(sql::OBSTACLES, &types);
                    texts(connection, &query, &[&name, publication, &columns]).await?
                }
            };
            Ok(Self {
                key,
                members: members.iter().map(|row| row.get(0)).collect(),
                unpublished: members.iter().filter_map(|row| row.get(1)).collect(),
                obstacles,
            })
        };
        connection.limited(work).await
    }

    /// Whether the stream has every change of the table, with its key.
    pub fn is_complete(&self) -> bool {
        self.obstacles.is_empty() && self.unpublished.is_empty()
    }

    /// The tables to add to the publication.
    pub fn publishable(&self) -> &[String] {
        if self.obstacles.is_empty() { &self.unpublished } else { &[] }
    }

    pub fn warn_of_obstacles(&self, prefix: &str) {
        if !self.obstacles.is_empty() {
            warn_rarely!("cannot follow {prefix:?}: {}", self.obstacles.join("; "));
        }
    }
}

/// Without a `column`, the key is the primary key. It is empty if there is no such key.
pub async fn read_key(
    connection: &Connection,
    table: &Name,
    column: Option<&str>,
) -> Result<Vec<KeyColumn>, Failure> {
    let query = Query::unnamed(sql::KEY, &[Type::TEXT, Type::TEXT]);
    let rows = connection.query(&query, &[&table.to_string(), &column]).await?;
    let columns = rows.iter().map(|row| (row.get(0), row.get(1), row.get(2)));
    Ok(columns.map(|(name, type_name, base)| KeyColumn { name, type_name, base }).collect())
}

/// The first column of a query's rows.
pub async fn texts(
    connection: &Connection,
    query: &Query,
    values: &[Value<'_>],
) -> Result<Vec<String>, Failure> {
    Ok(connection.query(query, values).await?.iter().map(|row| row.get(0)).collect())
}

/// The tables that the publication lacks.
pub async fn publishable(connection: &Connection, config: &Config) -> Result<Vec<String>, Failure> {
    let mut tables = Vec::new();
    for (_, mapping) in config.followed() {
        let description = Description::read(connection, config, mapping).await?;
        description.warn_of_obstacles(&mapping.prefix);
        tables.extend_from_slice(description.publishable());
    }
    Ok(tables)
}
