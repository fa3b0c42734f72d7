//! Tests which commands unauthenticated clients may send in each protocol, and the replies that
//! they get.
//!
//! The expected replies were recorded from memcached 1.6.18 and Redis 7.0.15, started with a
//! password.

use crate::login_step::LOGIN_BYTES_MAX;
use crate::pieces::asked;
use crate::{Context, Decoder, Limits, Protocols, ReplyContext, ReplyForm, Step, compact};
use bumpalo::Bump;
use ringlane_seeded::prelude::*;
use ringlane_types::hash::HashSecret;
use ringlane_types::users::Credentials;
use ringlane_types::users::{Rights, User};

const LOGIN: &str = "LogIn { credentials: Credentials(alice, ..)";

fn steps(input: &[u8], piece: usize) -> Vec<String> {
    asked(Decoder::of(Protocols::All, true), &Limits::default(), input, piece)
}

/// A packet of the classic binary protocol.
fn packet(opcode: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x80, opcode];
    packet.extend((key.len() as u16).to_be_bytes());
    packet.extend([0; 4]);
    packet.extend(((key.len() + value.len()) as u32).to_be_bytes());
    packet.extend([0; 12]);
    [&packet, key, value].concat()
}

/// A HELLO of the compact protocol.
fn hello(value: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let hello = compact::client::Frame::new(compact::Opcode::Hello, 7);
    compact::client::Frame { value, ..hello }.encode(&mut frame);
    frame
}

/// Whether a step is a reply that contains this text.
fn says(step: &str, words: &str) -> bool {
    let bytes = format!("{:?}", words.as_bytes());
    step.contains(bytes.trim_matches(['[', ']']))
}

fn credentials() -> Credentials<'static> {
    Credentials { user: b"alice", password: b"secret" }
}

#[test]
fn memcacheds_text_logs_in_by_a_set_and_refuses_all_else_in_its_words() {
    for (input, reply) in [
        ("get a\r\n", "unauthenticated"),
        ("mg a v\r\n", "unauthenticated"),
        ("mn\r\n", "unauthenticated"),
        ("quit\r\n", "unauthenticated"),
        ("\r\n", "unauthenticated"),
        ("add a 0 0 12\r\n", "unauthenticated"),
        ("sET a 0 0 12\r\n", "unauthenticated"),
        ("set a 0 0\r\n", "unauthenticated"),
        ("set a 0 0 x\r\n", "unauthenticated"),
        ("set a 0 0 -1\r\n", "unauthenticated"),
        ("set a 0 0 5\r\nalice\r\n", "bad authentication token format"),
        ("set a 0 0 0\r\n\r\n", "bad authentication token format"),
        ("set a 0 0 12\r\nalice secretXX", "bad command line termination"),
        ("set a 0 0 12\r\nalice secret\r\n", LOGIN),
        (" set a x y 12 noreply or else\nalice secret\r\n", LOGIN),
    ] {
        let steps = steps(input.as_bytes(), usize::MAX >> 1);
        let is_right =
            if reply == LOGIN { steps[0].contains(LOGIN) } else { says(&steps[0], reply) };
        assert!(steps.len() == 1 && is_right, "{input:?}: {steps:?}");
    }
}

#[test]
fn a_stranger_can_neither_send_long_things_nor_stay_after_them() {
    let too_long = format!("set a 0 0 {}\r\n", LOGIN_BYTES_MAX + 1);
    let text = steps(too_long.as_bytes(), 100);
    assert!(says(&text[0], "auth token too long") && text[1] == "close", "{text:?}");
    assert_eq!(steps(&[b'a'; 3000], 100), ["close"]);
    let sasl = packet(0x21, b"PLAIN", &[0; LOGIN_BYTES_MAX]);
    let frame = hello(&[0; 5000]);
    for input in [&sasl, &frame] {
        let steps = steps(input, 24);
        assert!(steps.len() == 2 && steps[1] == "close", "{steps:?}");
    }
    for (input, words) in [
        ("*11\r\n", "unauthenticated multibulk length"),
        ("*2\r\n$4\r\nAUTH\r\n$16385\r\n", "unauthenticated bulk length"),
        ("*10\r\n$4\r\nAUTH\r\n", ""),
        ("*2\r\n$4\r\nAUTH\r\n$16384\r\n", ""),
    ] {
        let steps = steps(input.as_bytes(), 100);
        assert_eq!(steps.len(), if words.is_empty() { 0 } else { 2 }, "{input:?}: {steps:?}");
        assert!(words.is_empty() || says(&steps[0], words) && steps[1] == "close", "{steps:?}");
    }
}

#[test]
fn classic_binary_logs_in_by_sasl_plain() {
    for (input, step) in [
        (packet(0x20, b"", b""), "80, 76, 65, 73, 78])"),
        (packet(0x0b, b"", b""), "Bytes([129, 11, 0, 0, 0, 0, 0, 0,"),
        (packet(0x21, b"PLAIN", b"\0alice\0secret"), LOGIN),
        (packet(0x21, b"PLAIN", b"alice\0alice\0secret"), LOGIN),
        (packet(0x22, b"PLAIN", b"\0alice\0secret"), LOGIN),
        (packet(0x21, b"PLAIN", b""), "Bytes([129, 33, 0, 0, 0, 0, 0, 33,"),
        (packet(0x21, b"PLAIN", b"root\0alice\0secret"), "Bytes([129, 33, 0, 0, 0, 0, 0, 32,"),
        (packet(0x21, b"CRAM-MD5", b"\0alice\0secret"), "Bytes([129, 33, 0, 0, 0, 0, 0, 32,"),
    ] {
        let steps = steps(&input, usize::MAX >> 1);
        assert!(steps.len() == 1 && steps[0].contains(step), "{input:?}: {steps:?}");
    }
    let get = steps(&packet(0, b"key", b""), 100);
    assert!(
        get[0].starts_with("Bytes([129, 0, 0, 0, 0, 0, 0, 32,") && get[1] == "close",
        "{get:?}"
    );
}

#[test]
fn the_compact_protocol_logs_in_by_hello() {
    let mut list = vec![99, 0, 1, 0, b'x'];
    list.extend(compact::login_value(&credentials()));
    let login = steps(&hello(&list), usize::MAX >> 1);
    assert!(login.len() == 1 && login[0].contains(LOGIN), "{login:?}");
    let (nothing, half) = (hello(&[]), hello(&list[..list.len() - 1]));
    for input in [&nothing, &half, &vec![0x88; 12]] {
        let steps = steps(input, usize::MAX >> 1);
        let status = compact::Status::Unauthenticated as u8;
        let reply = format!("Bytes([{}, 0, {status},", input[0]);
        assert!(steps[0].starts_with(&reply) && steps[1] == "close", "{steps:?}");
    }
}

/// Feeds the decoder and accepts every login. Returns the decoder's steps.
fn let_in(decoder: &mut Decoder, input: &[u8]) -> Vec<String> {
    let (limits, scratch) = (Limits::default(), Bump::new());
    let now = crate::pieces::NOW;
    let hash_secret = &HashSecret::of_seed(1);
    let context = Context { limits: &limits, now, hash_secret, scratch: &scratch };
    let (mut at, mut seen) = (0, Vec::new());
    while at < input.len() {
        match decoder.next(&input[at..], &context) {
            Step::Admin { consumed, command, reply_context: ReplyContext { form, .. } } => {
                if let crate::AdminCommand::LogIn { client_name, .. } = command {
                    decoder.admit(User::new(b"alice", Rights::all().into()), form, client_name);
                    assert!(!decoder.is_unauthenticated());
                }
                seen.push(format!("{command:?} {form:?}"));
                at += consumed;
            }
            Step::Reply { consumed, reply, .. } => {
                let crate::ImmediateReply::Bytes(bytes) = reply else { panic!("silence") };
                seen.push(bytes.escape_ascii().to_string());
                at += consumed;
            }
            Step::Channel { consumed, command: crate::resp::ChannelCommand::Forget, .. } => {
                let Decoder::Resp(decoder) = decoder else { panic!("RESET is Redis'") };
                decoder.reset(true);
                seen.push(b"+RESET\r\n".escape_ascii().to_string());
                at += consumed;
            }
            Step::Request { consumed, reply_context: ReplyContext { form, .. }, .. } => {
                assert!(!decoder.is_unauthenticated(), "a request of a stranger");
                let protocol = match form {
                    ReplyForm::Text(_) => "text",
                    ReplyForm::MemcachedBinary(_) => "binary",
                    ReplyForm::Compact(_) => "compact",
                    _ => "another",
                };
                seen.push(protocol.to_owned());
                at += consumed;
            }
            step => panic!("{step:?}"),
        }
    }
    seen
}

#[test]
fn who_has_logged_in_goes_on_in_the_same_protocol() {
    let compact_get = compact::client::Frame::get(b"key", 1);
    let mut compact = hello(&compact::login_value(&credentials()));
    compact_get.encode(&mut compact);
    let text = b"set a 0 0 12\r\nalice secret\r\nget a\r\n".to_vec();
    let binary = [packet(0x21, b"PLAIN", b"\0alice\0secret"), packet(0, b"key", b"")].concat();
    for (input, protocol) in [(text, "text"), (binary, "binary"), (compact, "compact")] {
        let mut decoder = Decoder::of(Protocols::All, true);
        assert_eq!(let_in(&mut decoder, &input)[1], protocol);
    }
}

#[test]
fn redis_protocol_logs_in_and_out() {
    for protocols in [Protocols::All, Protocols::Redis] {
        let mut decoder = Decoder::of(protocols, true);
        let mut say = |words: &str| {
            let words: Vec<&str> = words.split(' ').collect();
            let mut input = format!("*{}\r\n", words.len());
            words.iter().for_each(|word| input += &format!("${}\r\n{word}\r\n", word.len()));
            let_in(&mut decoder, input.as_bytes()).remove(0)
        };
        for command in ["PING", "SELECT 1", "MULTI", "SUBSCRIBE a", "SET a b", "CLIENT ID"] {
            assert_eq!(say(command), "-NOAUTH Authentication required.\\r\\n", "{command}");
        }
        assert!(say("HELLO 3").starts_with("-NOAUTH HELLO must be called"));
        assert!(say("HELLO 3 AUTH alice secret SETNAME me").contains(LOGIN));
        assert!(say("CLIENT GETNAME").contains("me") && say("SELECT 1") == "+OK\\r\\n");
        assert_eq!(say("RESET"), "+RESET\\r\\n");
        assert!(say("GET a").starts_with("-NOAUTH"));
        assert!(say("AUTH secret").contains("Credentials(default, ..)"));
        assert_eq!(say("CLIENT GETNAME"), "$-1\\r\\n");
    }
}

#[test]
fn who_ends_without_having_logged_in_stays_a_stranger() {
    let (limits, scratch, hash_secret) = (Limits::default(), Bump::new(), HashSecret::of_seed(1));
    let now = crate::pieces::NOW;
    let context = Context { limits: &limits, now, hash_secret: &hash_secret, scratch: &scratch };
    let get = packet(0, b"key", b"");
    let ends: [(&[u8], Protocols); 6] = [
        (b"*1\r\n$4\r\nQUIT\r\n", Protocols::All),
        (b"*11\r\n", Protocols::All),
        (b"POST / HTTP/1.1\r\n", Protocols::Redis),
        (b"set a 0 0 9999\r\n", Protocols::All),
        (&get, Protocols::All),
        (&[0x88; 12], Protocols::All),
    ];
    for (input, protocols) in ends {
        let mut decoder = Decoder::of(protocols, true);
        decoder.next(input, &context);
        assert!(matches!(decoder.next(b"\n", &context), Step::Close), "{input:?}");
        assert!(decoder.is_unauthenticated(), "{input:?}");
    }
}

#[test]
fn a_subscriber_that_starts_anew_has_to_log_in_again() {
    let mut decoder = crate::resp::RespDecoder::guarded();
    decoder.record_subscriptions(false);
    assert!(decoder.is_unauthenticated());
}

proptest! {
    #[test]
    fn a_login_in_pieces_is_the_same_login(
        parts in prop::collection::vec(prop_oneof![
            Just(b"set a 0 0 12\r\nalice secret\r\n".to_vec()),
            Just(b"set a 0 0 3\r\nabc\r\n".to_vec()),
            Just(b"get a\r\n".to_vec()),
            Just(packet(0x21, b"PLAIN", b"\0alice\0secret")),
            Just(packet(0x20, b"", b"")),
            Just(hello(&compact::login_value(&credentials()))),
            Just(b"*2\r\n$4\r\nAUTH\r\n$6\r\nsecret\r\n".to_vec()),
            Just(b"*1\r\n$4\r\nPING\r\n".to_vec()),
            prop::collection::vec(any::<u8>(), 0..40),
        ], 1..6),
        piece in 1_usize..40,
    ) {
        let input = parts.concat();
        prop_assert_eq!(steps(&input, piece), steps(&input, usize::MAX >> 1));
    }
}
