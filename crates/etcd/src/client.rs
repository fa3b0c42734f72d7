//! Reads and writes keys, and manages leases.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use serde_json::{Value, json};

use crate::gateway::Gateway;
use crate::{Error, Options, REQUEST_TIMEOUT};

/// Most operations in one transaction; etcd's default limit is 128.
const TRANSACTION_OPERATIONS_MAX: usize = 64;

/// A client of one etcd cluster. Clones share connections and the login.
///
/// Every key is relative to the prefix: with the default, `config` stands for `/cache/config`.
/// Reads are linearizable.
#[derive(Clone)]
pub struct Client {
    pub(crate) gateway: Arc<Gateway>,
    /// Ends with a slash.
    prefix: Arc<str>,
}

/// Identifies a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId(i64);

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The stored bytes.
    pub value: Vec<u8>,
    /// The revision of the last write.
    pub revision: i64,
    /// The lease with which the key expires.
    pub lease: Option<LeaseId>,
}

/// Entries by their keys.
pub type Entries = BTreeMap<String, Entry>;

impl Client {
    /// Validates the options and reads their files. Connections are opened on demand.
    ///
    /// # Errors
    /// [`Error::Options`].
    pub fn new(options: &Options) -> Result<Self, Error> {
        Self::with_timeout(options, REQUEST_TIMEOUT)
    }

    /// Like [`Self::new`], with another time than [`REQUEST_TIMEOUT`] for an endpoint to reply.
    pub fn with_timeout(options: &Options, timeout: Duration) -> Result<Self, Error> {
        let prefix = format!("{}/", options.prefix.trim_end_matches('/')).into();
        Ok(Self { gateway: Arc::new(Gateway::new(options, timeout)?), prefix })
    }

    /// The full name of a key in etcd.
    pub fn path(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Reads one key.
    pub fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.entries(&self.gateway.call("kv/range", &self.one(key))?)?.remove(key))
    }

    /// Reads those of `keys` that exist.
    pub fn get_many(&self, keys: &[String]) -> Result<Entries, Error> {
        let mut found = Entries::new();
        for keys in keys.chunks(TRANSACTION_OPERATIONS_MAX) {
            let reads: Value =
                keys.iter().map(|it| json!({ "request_range": self.one(it) })).collect();
            let reply = self.gateway.call("kv/txn", &json!({ "success": reads }))?;
            for response in list(&reply["responses"]) {
                found.append(&mut self.entries(&response["response_range"])?);
            }
        }
        Ok(found)
    }

    /// Reads all keys that begin with `start`. Also returns the revision of that state.
    pub fn list(&self, start: &str) -> Result<(Entries, i64), Error> {
        let reply = self.gateway.call("kv/range", &self.range(start))?;
        Ok((self.entries(&reply)?, number(&reply["header"]["revision"])))
    }

    /// Writes a key, which expires with `lease` if there is one.
    pub fn put(&self, key: &str, value: &[u8], lease: Option<LeaseId>) -> Result<(), Error> {
        self.gateway.call("kv/put", &self.write(key, value, lease)).map(drop)
    }

    /// Writes a key unless it exists. Returns its entry afterwards, whose lease shows who has won.
    pub fn put_if_absent(&self, key: &str, value: &[u8], lease: LeaseId) -> Result<Entry, Error> {
        let read = json!({ "request_range": self.one(key) });
        let request = json!({
            "compare": [self.is_at(key, 0)],
            "success": [{ "request_put": self.write(key, value, Some(lease)) }, read],
            "failure": [read],
        });
        let reply = self.gateway.call("kv/txn", &request)?;
        let last = list(&reply["responses"]).last().unwrap_or(&Value::Null);
        let entry = self.entries(&last["response_range"])?.remove(key);
        entry.ok_or_else(|| Error::Malformed("a key is missing after its write".into()))
    }

    /// Writes a key if each key of `unchanged` still has the given [`Entry::revision`], where 0
    /// means absent. Returns whether it was written.
    pub fn put_if(
        &self,
        unchanged: &[(&str, i64)],
        key: &str,
        value: &[u8],
        lease: Option<LeaseId>,
    ) -> Result<bool, Error> {
        self.execute_if(unchanged, json!({ "request_put": self.write(key, value, lease) }))
    }

    /// Deletes a key if it still has this [`Entry::revision`]. Returns whether it had.
    pub fn delete_if(&self, key: &str, revision: i64) -> Result<bool, Error> {
        self.execute_if(&[(key, revision)], json!({ "request_delete_range": self.one(key) }))
    }

    /// Creates a lease. [`Lease`](crate::Lease) also keeps it alive.
    pub fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        let reply = self.gateway.call("lease/grant", &json!({ "TTL": ttl.as_secs() }))?;
        lease(&reply["ID"]).ok_or_else(|| Error::Malformed("a lease has no id".into()))
    }

    /// Renews a lease. Returns false if it has expired.
    pub fn renew(&self, lease: LeaseId) -> Result<bool, Error> {
        let reply = self.gateway.call("lease/keepalive", &json!({ "ID": lease.0.to_string() }))?;
        Ok(number(&reply["TTL"]) > 0)
    }

    /// Ends a lease, if it still exists, and deletes its keys.
    pub fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        match self.gateway.call("lease/revoke", &json!({ "ID": lease.0.to_string() })) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    fn execute_if(&self, unchanged: &[(&str, i64)], operation: Value) -> Result<bool, Error> {
        let compare: Value = unchanged.iter().map(|(key, at)| self.is_at(key, *at)).collect();
        let request = json!({ "compare": compare, "success": [operation] });
        Ok(self.gateway.call("kv/txn", &request)?["succeeded"] == true)
    }

    fn encoded(&self, key: &str) -> String {
        Base64::encode_string(self.path(key).as_bytes())
    }

    fn one(&self, key: &str) -> Value {
        json!({ "key": self.encoded(key) })
    }

    pub(crate) fn range(&self, start: &str) -> Value {
        let mut end = self.path(start).into_bytes();
        // UTF-8 has no byte 0xFF, so this cannot overflow.
        *end.last_mut().expect("the prefix ends with a slash") += 1;
        json!({ "key": self.encoded(start), "range_end": Base64::encode_string(&end) })
    }

    fn write(&self, key: &str, value: &[u8], lease: Option<LeaseId>) -> Value {
        let (value, lease) = (Base64::encode_string(value), lease.map_or(0, |it| it.0));
        json!({ "key": self.encoded(key), "value": value, "lease": lease.to_string() })
    }

    fn is_at(&self, key: &str, revision: i64) -> Value {
        json!({ "key": self.encoded(key), "target": "MOD", "mod_revision": revision.to_string() })
    }

    fn entries(&self, range: &Value) -> Result<Entries, Error> {
        list(&range["kvs"]).iter().map(|pair| self.entry(pair)).collect()
    }

    /// Decodes a key with its value.
    pub(crate) fn entry(&self, pair: &Value) -> Result<(String, Entry), Error> {
        let bytes = |field: &str| {
            Base64::decode_vec(pair[field].as_str().unwrap_or_default())
                .map_err(|_| Error::Malformed(format!("a {field} is not Base64")))
        };
        let path = bytes("key")?;
        let key = path.strip_prefix(self.prefix.as_bytes());
        let key = key.ok_or_else(|| Error::Malformed("a key is outside the prefix".into()))?;
        let (revision, lease) = (number(&pair["mod_revision"]), lease(&pair["lease"]));
        Ok((String::from_utf8_lossy(key).into(), Entry { value: bytes("value")?, revision, lease }))
    }
}

/// The gateway writes 64-bit numbers as strings, and omits zeros.
pub(crate) fn number(field: &Value) -> i64 {
    field.as_str().and_then(|text| text.parse().ok()).or(field.as_i64()).unwrap_or(0)
}

/// The gateway omits empty lists.
pub(crate) fn list(field: &Value) -> &[Value] {
    field.as_array().map_or(&[], Vec::as_slice)
}

fn lease(field: &Value) -> Option<LeaseId> {
    Some(number(field)).filter(|id| *id != 0).map(LeaseId)
}
