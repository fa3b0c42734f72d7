//! Passes bytes to and from PostgreSQL without interpreting them.

use bytes::BytesMut;
use ringlane_client::BoxError;
use tokio_postgres::types::{Format, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked};

/// A parameter or a result. As a parameter of any type but bytea it is that type's text form, which
/// PostgreSQL validates.
#[derive(Clone, Copy, Debug)]
pub struct Raw<'a>(pub &'a [u8]);

fn is_bytea(column: &Type) -> bool {
    match column.kind() {
        Kind::Domain(base) => is_bytea(base),
        _ => *column == Type::BYTEA,
    }
}

impl ToSql for Raw<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        out.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, column: &Type) -> Format {
        if is_bytea(column) { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, bytes: &'a [u8]) -> Result<Self, BoxError> {
        Ok(Self(bytes))
    }

    /// The types whose binary form is their content.
    fn accepts(column: &Type) -> bool {
        [Type::BYTEA, Type::TEXT, Type::VARCHAR, Type::JSON].contains(column)
    }
}
