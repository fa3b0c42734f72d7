//! The types that Redis has in modules. Each is stored as the elements of a list.

mod bloom;
mod json;
