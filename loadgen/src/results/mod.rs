//! Measurements as plain data: the content of the JSON files, and the source of the reports.

pub(crate) mod comparison;
pub(crate) mod document;
pub(crate) mod summary;
