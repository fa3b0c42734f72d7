//! What describes a stored value: its type, its encoding, its status bits and its memory.

pub(crate) mod marks;
pub(crate) mod memory;
pub(crate) mod packed_form;
pub mod stream_id;
pub(crate) mod value_type;
