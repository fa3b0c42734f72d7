//! The statements with which a sidecar follows tables. Those on the catalog lock no table.

use crate::follow::key::{KeyColumn, SETTINGS};
use crate::sql::Name;

/// The table `$1`, and its partitions or children.
macro_rules! tree {
    () => {
        "WITH RECURSIVE tree (id) AS (SELECT to_regclass($1::text)::oid
           UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = id),
         members AS (SELECT oid, xmin AS xid, relname, relnamespace, relkind, relpersistence,
             relispartition, relreplident
           FROM pg_class WHERE oid = ANY (ARRAY(SELECT id FROM tree)))"
    };
}

/// The columns of the primary key of the table `$1`, or else its column `$2`.
pub const KEY: &str = "
    SELECT attname::text, format_type(atttypid, -1), coalesce(nullif(typbasetype, 0), atttypid)
    FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
      LEFT JOIN pg_index ON indrelid = attrelid AND indisprimary
    WHERE attrelid = to_regclass($1::text)
      AND coalesce(attname = $2::text, attnum = ANY (indkey[0:indnkeyatts - 1]))
    ORDER BY array_position(indkey::int2[], attnum)";

/// Changes with the primary key of the table `$1`, and is much cheaper than [`KEY`].
pub const KEY_STAMP: &str = "SELECT concat(indexrelid, pg_get_indexdef(indexrelid)) FROM pg_index
    WHERE indrelid = to_regclass($1::text) AND indisprimary";

/// Three hashes: of the definition of the table `$1` with all types in its rows, of its place in the
/// publication `$2`, and of the ties to its partitions, which may be half detached. `xmin` changes
/// with each version of a catalog row, but not by `VACUUM`.
pub const FINGERPRINT: &str = concat!(
    tree!(),
    ", types (id) AS (SELECT reltype FROM pg_class WHERE oid = to_regclass($1::text)
       UNION SELECT part FROM types, unnest((
         SELECT ARRAY[typelem, typbasetype] || ARRAY(
           SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)
         FROM pg_type WHERE oid = id)) AS part)
    SELECT hashtextextended(concat(
        ARRAY(SELECT (oid, xid) FROM members ORDER BY oid),
        ARRAY(SELECT (indexrelid, xmin) FROM pg_index WHERE (indisprimary OR indisreplident)
          AND indrelid = ANY (ARRAY(SELECT id FROM tree)) ORDER BY indexrelid),
        ARRAY(SELECT xmin FROM pg_attribute WHERE attnum > 0 AND attrelid = ANY (ARRAY(
          SELECT typrelid FROM pg_type WHERE oid = ANY (ARRAY(SELECT id FROM types))))
          ORDER BY attrelid, attnum),
        ARRAY(SELECT xmin FROM pg_enum WHERE enumtypid = ANY (ARRAY(SELECT id FROM types))
          ORDER BY oid)), 0),
      hashtextextended(concat((SELECT (oid, xmin, ARRAY(
          SELECT (oid, xmin) FROM pg_publication_rel
          WHERE prpubid = pub.oid AND prrelid = ANY (ARRAY(SELECT id FROM tree)) ORDER BY oid))
        FROM pg_publication AS pub WHERE pubname = $2::text)), 0),
      hashtextextended(concat(to_regclass($1::text)::oid, ARRAY(SELECT (inhrelid, xmin)
        FROM pg_inherits WHERE inhrelid = ANY (ARRAY(SELECT id FROM tree))
        ORDER BY inhrelid, inhseqno)), 0)"
);

/// The OIDs under which changes of the table `$1` arrive. Each comes with its name if it must still
/// be added to the publication `$2`.
pub const MEMBERS: &str = concat!(
    tree!(),
    " SELECT oid, CASE WHEN (oid = to_regclass($1::text) OR NOT relispartition) AND NOT EXISTS (
          SELECT FROM pg_publication AS pub WHERE pubname = $2::text AND (puballtables OR EXISTS (
            SELECT FROM pg_publication_rel WHERE prpubid = pub.oid AND prrelid = members.oid)))
        THEN format('%s.%I', relnamespace::regnamespace, relname) END
    FROM members ORDER BY oid"
);

/// The reasons why the publication `$2` would miss changes of the table `$1`, whose key has the
/// columns `$3`, or would make its updates fail. They include all for which [`REPAIRS`] removes it.
pub const OBSTACLES: &str = concat!(
    tree!(),
    " SELECT format('%s is not a table with a write-ahead log', oid::regclass) FROM members
    WHERE relkind NOT IN ('r', 'p') OR relpersistence <> 'p'
    UNION ALL
    SELECT format('the replica identity of %s lacks the key: run ALTER TABLE %1$s \
      REPLICA IDENTITY %s', oid::regclass, CASE WHEN bool_or(indisprimary) THEN 'DEFAULT'
      ELSE 'FULL' END)
    FROM members LEFT JOIN pg_index ON indrelid = oid AND indisvalid AND indimmediate
      AND $3::text[] <@ ARRAY(SELECT attname::text FROM pg_attribute
        WHERE attrelid = oid AND attnum = ANY (indkey[0:indnkeyatts - 1]))
    WHERE relkind = 'r' AND relreplident <> 'f' GROUP BY oid
    HAVING bool_or(relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident)
      IS NOT TRUE
    UNION ALL
    SELECT format('the replica identity FULL of %s has the virtual generated column %I, which \
      cannot be published: run ALTER TABLE %1$s REPLICA IDENTITY DEFAULT', oid::regclass, attname)
    FROM members JOIN pg_attribute ON attrelid = oid
    WHERE relkind = 'r' AND relreplident = 'f' AND attgenerated = 'v'
    UNION ALL
    SELECT format('the key has the generated column %I', attname) FROM pg_attribute
    WHERE attrelid = to_regclass($1::text) AND attname = ANY ($3::text[]) AND attgenerated <> ''
    UNION ALL
    SELECT 'row-level security applies to the user, so rows can appear without a change'
    WHERE row_security_active(to_regclass($1::text))
    UNION ALL
    SELECT format('the publication %I must publish insert, update, delete and truncate, \
      without publish_via_partition_root', pubname)
    FROM pg_publication WHERE pubname = $2::text
      AND (pubviaroot OR NOT (pubinsert AND pubupdate AND pubdelete AND pubtruncate))
    UNION ALL
    SELECT format('the publication %I has a row filter or a column list for %s',
      pubname, prrelid::regclass)
    FROM pg_publication AS pub JOIN pg_publication_rel AS entry ON prpubid = pub.oid
    WHERE pubname = $2::text AND prrelid IN (SELECT id FROM tree)
      AND coalesce(to_jsonb(entry) ->> 'prqual', to_jsonb(entry) ->> 'prattrs') IS NOT NULL"
);

/// The statements on the table `$1` that PostgreSQL refuses because of its virtual columns.
pub const BLOCKED: &str = "
    SELECT format('ALTER TABLE %s ALTER %I SET EXPRESSION', attrelid::regclass, attname)
    FROM pg_attribute WHERE attrelid = to_regclass($1::text) AND attgenerated = 'v'";

/// The statements after which the publication `$1` makes no `UPDATE` or `DELETE` fail, even with
/// the further tables `$3`. They concern only the tables `$2` and their children. If `$2` is NULL,
/// they concern all tables, and also provide for generated columns that do not exist yet.
///
/// PostgreSQL demands a replica identity of each published table or partition, and since version
/// 18 that all its columns are published. Stored generated columns can be, but virtual ones cannot.
/// `to_regclass` would fail for `$2` if the user may only replicate, and not use the schema.
pub const REPAIRS: &str = "
    WITH RECURSIVE publication AS (SELECT oid, pubname, pubowner,
        to_jsonb(pub) ->> 'pubgencols' = 'n' AS omits_stored
      FROM pg_publication AS pub
      WHERE pubname = $1::text AND (pubupdate OR pubdelete) AND NOT puballtables),
    followed (id) AS (SELECT oid FROM unnest($2::text[]) AS name, parse_ident(name) AS parts
        JOIN pg_class ON relname = parts[cardinality(parts)]::name
      WHERE CASE cardinality(parts) WHEN 1 THEN pg_table_is_visible(oid)
        ELSE relnamespace = to_regnamespace(quote_ident(parts[1])) END
      UNION SELECT inhrelid FROM pg_inherits JOIN followed ON inhparent = id),
    listed (id) AS (SELECT prrelid FROM pg_publication_rel JOIN publication AS pub
      ON prpubid = pub.oid WHERE $2::text[] IS NULL OR prrelid IN (SELECT id FROM followed)),
    tree (entry, id) AS (SELECT id, id FROM (TABLE listed
        UNION SELECT to_regclass(name)::oid FROM unnest($3::text[]) AS name) AS roots
      UNION SELECT entry, inhrelid FROM tree JOIN pg_inherits ON inhparent = id
      WHERE (SELECT relkind = 'p' FROM pg_class WHERE oid = id)),
    tables AS (SELECT oid, relreplident = 'f' AS is_full, (SELECT indkey[0:indnkeyatts - 1]
        FROM pg_index WHERE indrelid = pg_class.oid AND indisvalid AND indimmediate
          AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident)) AS key
      FROM pg_class
      WHERE oid = ANY (ARRAY(SELECT id FROM tree)) AND relkind = 'r' AND relpersistence = 'p'),
    identities AS (SELECT oid, is_full OR key IS NOT NULL AS is_present, ARRAY(
        SELECT attgenerated FROM pg_attribute
        WHERE attrelid = oid AND attnum > 0 AND (is_full OR attnum = ANY (key))) AS generated
      FROM tables),
    entries AS (SELECT entry, bool_or(NOT is_present OR 'v' = ANY (generated)) AS is_broken,
        bool_or('s' = ANY (generated)) AS has_stored
      FROM tree JOIN identities ON oid = id GROUP BY entry)
    SELECT format('ALTER PUBLICATION %I SET (publish_generated_columns = stored)', pubname)
    FROM publication WHERE omits_stored AND ($2::text[] IS NULL AND pg_has_role(pubowner, 'USAGE')
      OR EXISTS (SELECT FROM entries WHERE has_stored AND NOT is_broken))
    UNION ALL
    SELECT format('ALTER PUBLICATION %I DROP TABLE ONLY %s.%I /* its updates fail */', $1::text,
      relnamespace::regnamespace, relname)
    FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT entry FROM entries JOIN listed ON id = entry WHERE is_broken))";

/// With many tables, PostgreSQL would compile [`REPAIRS`] at each execution.
pub const WITHOUT_JIT: &str = "SET LOCAL jit = off";

/// The options of a new publication, if the server has them.
pub const OPTIONS: &str = "SELECT ' WITH (publish_generated_columns = stored)'
    WHERE current_setting('server_version_num')::int >= 180000";

/// Lets a transaction wait for a lock until autovacuum has yielded, which takes `deadlock_timeout`.
/// A migration that later waits for this transaction would be cancelled after twice that time.
pub const YIELD: &str = "SELECT set_config('lock_timeout', (setting::bigint * 3 / 2)::text, true)
    FROM pg_settings WHERE name = 'deadlock_timeout'";

/// The reasons why the user cannot change the publication `$1`, and add the tables `$2` to it.
pub const PRIVILEGES: &str = "
    SELECT format('CREATE on the database %I', current_database())
    WHERE NOT has_database_privilege(current_database(), 'CREATE')
      AND NOT EXISTS (SELECT FROM pg_publication WHERE pubname = $1::text)
    UNION ALL
    SELECT format('ownership of the publication %I', pubname) FROM pg_publication
    WHERE pubname = $1::text AND NOT pg_has_role(pubowner, 'USAGE')
    UNION ALL
    SELECT format('ownership of %s', name)
    FROM unnest($2::text[]) AS name JOIN pg_class ON oid = to_regclass(name)
    WHERE NOT pg_has_role(relowner, 'USAGE')";

pub const PUBLICATION: &str = "SELECT 1 FROM pg_publication WHERE pubname = $1::text";

/// The reasons why this server cannot stream changes to this user through a new slot `$1`.
/// Hosted services grant replication through a role of their own.
pub const SETTINGS_MISSING: &str = "
    SELECT reason FROM (VALUES
      (current_setting('server_version_num')::int < 130000, 'PostgreSQL 13 or newer is needed'),
      (pg_is_in_recovery(), 'the server is a standby: connect to the primary'),
      (current_setting('wal_level') <> 'logical',
        'run ALTER SYSTEM SET wal_level = logical, and restart PostgreSQL'),
      (NOT EXISTS (SELECT FROM pg_roles WHERE rolname = session_user AND (rolreplication OR rolsuper)
          OR rolname ~ '_replication$' AND pg_has_role(oid, 'USAGE')),
        format('the user lacks REPLICATION: run ALTER ROLE %I REPLICATION', session_user)),
      (current_setting('max_wal_senders')::int <= (SELECT count(*) FROM pg_stat_replication
          WHERE pid NOT IN (SELECT coalesce(active_pid, 0) FROM pg_replication_slots
            WHERE slot_name = $1::text)),
        'no WAL sender is free: raise max_wal_senders, and restart PostgreSQL'),
      (current_setting('max_replication_slots')::int <= (SELECT count(*) FROM pg_replication_slots
          WHERE slot_name <> $1::text),
        'no slot is free: raise max_replication_slots, and restart PostgreSQL'),
      (EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1::text
          AND (NOT temporary OR database IS DISTINCT FROM current_database())),
        format('the slot %s has another use: set slot to another name', $1::text))
    ) AS checks (applies, reason) WHERE applies";

/// What distinguishes this server from any other, and from itself after a restart.
pub const IDENTITY: &str =
    "SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', current_database())";

/// The flushed position of the WAL, the bytes that the slot `$1` retains if it exists, and the
/// names of the synchronous standbys.
pub const POSITION: &str = "
    SELECT (flushed - '0/0')::bigint, (SELECT coalesce(greatest(flushed - restart_lsn, 0), 0)::bigint
        FROM pg_replication_slots WHERE slot_name = $1::text),
      current_setting('synchronous_standby_names')
    FROM pg_current_wal_flush_lsn() AS flushed";

/// Cancels the creation of the slot `$1` by the process `$2`.
pub const CANCEL: &str = "SELECT pg_cancel_backend(active_pid) FROM pg_replication_slots
    WHERE slot_name = $1::text AND active_pid = $2::int";

pub const VERSION: &str = "SELECT current_setting('server_version_num')::int";

pub const SNAPSHOT: &str = "SELECT pg_current_snapshot()::text";

/// Returns an id above those of all running transactions. Its commit makes the server flush.
pub const NEXT_TRANSACTION: &str = "SELECT pg_current_xact_id()::text::bigint";

/// Takes the texts of a key's columns. Returns the row as JSON, whether the server is a standby,
/// and the texts that the row really has.
///
/// The settings last until the end of the transaction, so they work behind a pooler too.
pub fn load(table: &Name, key: &[KeyColumn]) -> String {
    let settings = SETTINGS.map(|(name, value)| format!("set_config('{name}', '{value}', true)"));
    let (mut texts, mut conditions) = (String::new(), Vec::new());
    for (at, KeyColumn { name, type_name, .. }) in key.iter().enumerate() {
        let column = format!("stored.\"{}\"", name.replace('"', "\"\""));
        texts += &format!(", format('%s', {column})");
        conditions.push(format!("{column} = ${}::text::{type_name}", at + 1));
    }
    format!(
        "SELECT to_json(stored.*)::text, pg_is_in_recovery(){texts} \
         FROM (SELECT concat({}) OFFSET 0) AS settings LEFT JOIN {table} AS stored ON {}",
        settings.join(", "),
        conditions.join(" AND ")
    )
}
