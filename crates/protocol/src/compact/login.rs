//! Authentication in the compact protocol: HELLO, with a list of tagged fields about the client.
//!
//! The list has the same format as the reply to HELLO: `tag u16 | length u16 | content`. Unknown
//! tags are skipped.

use super::decode::{error_frame, reply_context};
use super::opcode::{HEADER_BYTES, HELLO_BYTES_MAX};
use super::{Agreement, CompactForm, Entry, FrameError, Opcode};
use crate::login_step::LoginStep;
use crate::{AdminCommand, Context, Step};
use ringlane_types::users::Credentials;

/// Tags of the list in a request.
pub mod client_tag {
    /// Name of a user.
    pub const USER: u16 = 1;
    /// The user's password.
    pub const PASSWORD: u16 = 2;
}

/// The value of a HELLO that logs in.
///
/// # Panics
/// If name or password is longer than 65,535 bytes. (The server's own limits are lower.)
pub fn login_value(credentials: &Credentials<'_>) -> Vec<u8> {
    let mut list = Vec::new();
    let facts =
        [(client_tag::USER, credentials.user), (client_tag::PASSWORD, credentials.password)];
    for (tag, content) in facts {
        let length = u16::try_from(content.len()).expect("below 64 KiB");
        list.extend_from_slice(&tag.to_le_bytes());
        list.extend_from_slice(&length.to_le_bytes());
        list.extend_from_slice(content);
    }
    list
}

/// Reads what [`login_value`] writes.
fn credentials(mut list: &[u8]) -> Option<Credentials<'_>> {
    let (mut user, mut password) = (None, None);
    while let Some((&[t0, t1, l0, l1], rest)) = list.split_first_chunk() {
        let (content, rest) = rest.split_at_checked(u16::from_le_bytes([l0, l1]).into())?;
        match u16::from_le_bytes([t0, t1]) {
            client_tag::USER => user = Some(content),
            client_tag::PASSWORD => password = Some(content),
            _ => {}
        }
        list = rest;
    }
    Some(Credentials { user: user?, password: password? })
}

/// Takes the next step of a connection that has yet to log in.
pub(crate) fn log_in<'b>(input: &'b [u8], context: &Context<'b>) -> LoginStep<'b> {
    let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return LoginStep::Step(Step::Incomplete);
    };
    let [code, flags, k0, k1, v0, v1, v2, v3, o0, o1, o2, o3] = *header;
    let value_bytes = u32::from_le_bytes([v0, v1, v2, v3]);
    let opaque = u32::from_le_bytes([o0, o1, o2, o3]);
    let is_hello = code == Opcode::Hello as u8 && [flags, k0, k1] == [0; 3];
    let value = match rest.get(..value_bytes as usize) {
        Some(value) if is_hello => credentials(value),
        None if is_hello && value_bytes <= HELLO_BYTES_MAX => {
            return LoginStep::Step(Step::Incomplete);
        }
        _ => None,
    };
    let Some(credentials) = value else {
        let error = FrameError::Unauthenticated;
        return LoginStep::Last(error_frame(error, [code, 0], opaque, None, context));
    };
    LoginStep::Step(Step::Admin {
        consumed: HEADER_BYTES + value_bytes as usize,
        command: AdminCommand::LogIn { credentials, client_name: None },
        reply_context: reply_context(CompactForm {
            opcode: Opcode::Hello,
            opaque,
            index: 0,
            flags,
            agreement: Agreement::default(),
            entry: Entry::Only,
        }),
    })
}
