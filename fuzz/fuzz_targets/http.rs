#![no_main]
//! Fuzzes the HTTP decoder with whole and split input, and the admin port's parser, which must
//! consume exactly the request head.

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
