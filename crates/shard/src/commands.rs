//! Executes requests on strings and on whole keys, one file for each kind of request.

pub(crate) mod all_or_nothing;
pub(crate) mod arithmetic;
pub(crate) mod concat;
pub(crate) mod delete;
pub(crate) mod function;
pub(crate) mod get;
pub(crate) mod renaming;
pub(crate) mod store;
