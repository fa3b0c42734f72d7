//! Reads the tagged fields in the value of a HELLO request.

/// Tags of the list in a request.
pub mod client_tag {
    /// Name of a user.
    pub const USER: u16 = 1;
    /// The user's password.
    pub const PASSWORD: u16 = 2;
    /// The [`features`](crate::compact::features) that the client wants, u32.
    pub const FEATURES: u16 = 3;
}

/// The content of the last entry with this tag; `None` if there is none, or one is cut off.
pub(super) fn entry(mut list: &[u8], tag: u16) -> Option<&[u8]> {
    let mut found = None;
    while let Some((&[t0, t1, l0, l1], rest)) = list.split_first_chunk() {
        let (content, rest) = rest.split_at_checked(u16::from_le_bytes([l0, l1]).into())?;
        if u16::from_le_bytes([t0, t1]) == tag {
            found = Some(content);
        }
        list = rest;
    }
    found
}

/// The features that a HELLO with this value asks for, if it names any.
pub(super) fn wanted_features(list: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(entry(list, client_tag::FEATURES)?.try_into().ok()?))
}
