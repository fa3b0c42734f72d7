//! Changes the publication, so that it has the followed tables and makes no write fail.

use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::types::Type;

use crate::config::Config;
use crate::connection::{Connection, Query};
use crate::failure::{Failure, Kind};
use crate::follow::catalog::{LIMITS, texts};
use crate::follow::sql;
use crate::retry::within;
use crate::sql::Name;

/// The interval at which a sidecar looks for tables whose writes fail.
const REPAIR_INTERVAL: Duration = Duration::from_millis(250);

/// A connection through `replication-database`.
pub struct Publisher<'p> {
    config: &'p Config,
    connection: Connection,
    repairs: Query,
    /// The tables that may be repaired; `None` for all. A publication that is not named after the
    /// slot may have other tables for other readers.
    scope: Option<Vec<String>>,
}

impl<'p> Publisher<'p> {
    pub async fn open(config: &'p Config) -> Result<Self, Failure> {
        let connection = Connection::open(config.replication_database(), LIMITS).await?;
        let types = [Type::TEXT, Type::TEXT_ARRAY, Type::TEXT_ARRAY];
        let repairs =
            within(LIMITS.reply(), connection.prepare_typed(sql::REPAIRS, &types)).await?;
        let followed = config.followed().filter_map(|(_, mapping)| mapping.followed_table());
        let is_shared = config.following.publication != config.following.slot;
        let scope = is_shared.then(|| followed.map(Name::to_string).collect());
        Ok(Self { config, connection, repairs, scope })
    }

    /// The statements that repair the publication, and then add `tables` to it. Fails if the user
    /// cannot execute them.
    pub async fn statements(&self, mut tables: Vec<String>) -> Result<Vec<String>, Failure> {
        tables.sort();
        tables.dedup();
        let connection = &self.connection;
        let name = &self.config.following.publication;
        let work = async {
            let mut statements = self.repairs(&tables).await?;
            if !tables.is_empty() {
                statements.push(self.adding_statement(&tables).await?);
            }
            if statements.is_empty() {
                return Ok(statements);
            }
            let query = Query::unnamed(sql::PRIVILEGES, &[Type::TEXT, Type::TEXT_ARRAY]);
            let missing = texts(connection, &query, &[name, &tables]).await?.join(" and ");
            if missing.is_empty() {
                return Ok(statements);
            }
            let script = statements.join("; ");
            let message = format!("the user lacks {missing}: let an administrator run {script}");
            Err(Failure::new(Kind::Setup, message))
        };
        connection.in_role(connection.transaction(work)).await
    }

    /// The result of [`sql::REPAIRS`]. Call it in a transaction.
    async fn repairs(&self, tables: &[String]) -> Result<Vec<String>, Failure> {
        self.connection.execute(&Query::unnamed(sql::WITHOUT_JIT, &[]), &[]).await?;
        let name = &self.config.following.publication;
        texts(&self.connection, &self.repairs, &[name, &self.scope, &tables]).await
    }

    async fn adding_statement(&self, tables: &[String]) -> Result<String, Failure> {
        let name = &self.config.following.publication;
        let list = tables.join(", ONLY ");
        if has_publication(&self.connection, name).await? {
            return Ok(format!("ALTER PUBLICATION \"{name}\" ADD TABLE ONLY {list}"));
        }
        let query = Query::unnamed(sql::OPTIONS, &[]);
        let options = texts(&self.connection, &query, &[]).await?.concat();
        Ok(format!("CREATE PUBLICATION \"{name}\" FOR TABLE ONLY {list}{options}"))
    }

    /// A table that is locked does not keep the others from being repaired. Tables are added only once all repairs
    /// are done.
    async fn publish(&self, tables: Vec<String>) -> Result<(), Failure> {
        let adds_tables = !tables.is_empty();
        let mut repairs = self.statements(tables).await?;
        let addition = repairs.pop_if(|_| adds_tables);
        let mut outcome = Ok(());
        for statement in &repairs {
            outcome = outcome.and(self.execute(statement).await);
        }
        outcome?;
        match addition {
            Some(statement) => self.add(&statement).await,
            None => Ok(()),
        }
    }

    async fn execute(&self, statement: &str) -> Result<(), Failure> {
        let executed = self.connection.transaction(self.alter(statement)).await;
        executed.map_err(|failure| failure.of(statement))?;
        log::info!("executed {statement}");
        Ok(())
    }

    /// A migration may have changed a table since it was examined, above all while the statement
    /// waits for its lock. So the publication is repaired again before the commit.
    async fn add(&self, statement: &str) -> Result<(), Failure> {
        let work = async {
            self.alter(statement).await?;
            let repairs = self.repairs(&[]).await?;
            for repair in &repairs {
                self.alter(repair).await?;
            }
            Ok(repairs)
        };
        let executed = self.connection.read_committed(work).await;
        let repairs = executed.map_err(|failure| failure.of(statement))?;
        log::info!("executed {statement}");
        for repair in repairs {
            log::info!("executed {repair}");
        }
        Ok(())
    }

    /// Call it in a transaction. The locks of these statements block no read or write.
    async fn alter(&self, statement: &str) -> Result<(), Failure> {
        self.connection.execute(&Query::unnamed(sql::YIELD, &[]), &[]).await?;
        self.connection.execute(&Query::unnamed(statement, &[]), &[]).await.map(drop)
    }
}

pub async fn has_publication(connection: &Connection, name: &str) -> Result<bool, Failure> {
    let query = Query::unnamed(sql::PUBLICATION, &[Type::TEXT]);
    Ok(connection.execute(&query, &[&name]).await? > 0)
}

/// Repairs the publication or creates it, and adds tables to it.
pub async fn publish(config: &Config, tables: Vec<String>) -> Result<(), Failure> {
    Publisher::open(config).await?.publish(tables).await
}

/// Repairs the publication after each change of a table, until an error.
pub async fn watch(config: &Config) -> Result<!, Failure> {
    let publisher = Publisher::open(config).await?;
    loop {
        publisher.publish(Vec::new()).await?;
        sleep(REPAIR_INTERVAL).await;
    }
}
