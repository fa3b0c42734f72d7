#![no_main]
//! Bytes to the decoder of HTTP, whole and in pieces; and to the parser of the admin port, for which a request is
//! its head, no less and no more.

use ringlane_admin::http;

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    ringlane_fuzz::check(|| ringlane_protocol::Decoder::Http(Default::default()), input);
    let Ok(Some(request)) = http::parse(input) else { return };
    let head = &input[..request.head_bytes];
    assert!(head.len() <= http::HEAD_BYTES_MAX && request.path().starts_with(b"/"));
    assert!(request.login().is_none_or(|login| login.len() < head.len()));
    for end in [head.len() / 2, head.len() - 1] {
        assert_eq!(http::parse(&head[..end]), Ok(None));
    }
    assert_eq!(http::parse(head), Ok(Some(request)));
});
