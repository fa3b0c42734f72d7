//! The tag byte of a response that is encoded for another core or node.
//!
//! The lower four bits give the kind. For a hit or a number, the upper four mark the optional
//! fields that are present.

pub(super) const KIND: u8 = 0x0f;
pub(super) const HIT: u8 = 0x01;
pub(super) const MISS: u8 = 0x02;
pub(super) const STORED: u8 = 0x03;
pub(super) const NOT_STORED: u8 = 0x04;
pub(super) const EXISTS: u8 = 0x05;
pub(super) const NOT_FOUND: u8 = 0x06;
pub(super) const DELETED: u8 = 0x07;
pub(super) const NUMBER: u8 = 0x08;
pub(super) const NON_NUMERIC: u8 = 0x09;
pub(super) const TOO_LARGE: u8 = 0x0a;
pub(super) const OUT_OF_MEMORY: u8 = 0x0b;
pub(super) const NOT_CREATED: u8 = 0x0c;
pub(super) const QUORUM_NOT_REACHED: u8 = 0x0d;
pub(super) const UNCERTAIN: u8 = 0x0e;
pub(super) const REPLY_TOO_LARGE: u8 = 0x0f;
pub(super) const BUSY: u8 = 0x00;
pub(super) const WRONG_TYPE: u8 = 0x20;
pub(super) const UNLOGGED: u8 = 0x30;
/// An error code, a version, and a detail that fills the rest of the message.
pub(super) const BACKING: u8 = 0x40;
/// A reply of any type, which fills the rest of the message.
pub(super) const DATA: u8 = 0x10;

pub(super) const FLAGS: u8 = 0x10;
pub(super) const DEADLINE: u8 = 0x20;
/// The deadline before the request, if it differs from the one after it.
pub(super) const DEADLINE_BEFORE: u8 = 0x40;
pub(super) const IDLE: u8 = 0x80;
/// Like [`QUORUM_NOT_REACHED`], before any replica has applied a change. Only the cores of one node
/// exchange either.
pub(super) const QUORUM_NOT_REACHED_UNAPPLIED: u8 = QUORUM_NOT_REACHED | 0x80;
