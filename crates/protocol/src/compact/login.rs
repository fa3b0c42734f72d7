//! Authentication in the compact protocol: HELLO, with a list of tagged fields about the client.
//!
//! The list has the same format as the reply to HELLO: `tag u16 | length u16 | content`. Unknown
//! tags are skipped.

use super::decode::{error_frame, reply_context};
use super::hello_request::{client_tag, entry, wanted_features};
use super::opcode::{HEADER_BYTES, HELLO_BYTES_MAX};
use super::{Agreement, CompactForm, Entry, FrameError, Opcode};
use crate::login_step::LoginStep;
use crate::{AdminCommand, Context, Step};
use ringlane_types::users::Credentials;

/// The value of a HELLO that logs in.
///
/// # Panics
/// If name or password is longer than 65,535 bytes. (The server's own limits are lower.)
pub fn login_value(credentials: &Credentials<'_>) -> Vec<u8> {
    hello_value(Some(credentials), None)
}

/// The value of a HELLO that may log in, and may ask for [`features`](super::features).
///
/// # Panics
/// If name or password is longer than 65,535 bytes.
pub fn hello_value(credentials: Option<&Credentials<'_>>, features: Option<u32>) -> Vec<u8> {
    let features = features.map(u32::to_le_bytes);
    let entries = [
        credentials.map(|it| (client_tag::USER, it.user)),
        credentials.map(|it| (client_tag::PASSWORD, it.password)),
        features.as_ref().map(|it| (client_tag::FEATURES, &it[..])),
    ];
    let mut list = Vec::new();
    for (tag, content) in entries.into_iter().flatten() {
        let length = u16::try_from(content.len()).expect("below 64 KiB");
        list.extend_from_slice(&tag.to_le_bytes());
        list.extend_from_slice(&length.to_le_bytes());
        list.extend_from_slice(content);
    }
    list
}

fn credentials(list: &[u8]) -> Option<Credentials<'_>> {
    let user = entry(list, client_tag::USER)?;
    Some(Credentials { user, password: entry(list, client_tag::PASSWORD)? })
}

/// Takes the next step of a connection that has yet to log in, and records the `features` that it
/// wants.
pub(crate) fn log_in<'b>(
    input: &'b [u8],
    features: &mut u32,
    context: &Context<'b>,
) -> LoginStep<'b> {
    let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
        return LoginStep::Step(Step::Incomplete);
    };
    let [code, flags, k0, k1, v0, v1, v2, v3, o0, o1, o2, o3] = *header;
    let value_bytes = u32::from_le_bytes([v0, v1, v2, v3]);
    let opaque = u32::from_le_bytes([o0, o1, o2, o3]);
    let is_hello = code == Opcode::Hello as u8 && [flags, k0, k1] == [0; 3];
    let value = match rest.get(..value_bytes as usize) {
        Some(value) if is_hello => {
            *features = wanted_features(value).unwrap_or(0);
            credentials(value)
        }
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
