//! Tests the encoding of command arguments, integer parsing and the codes of single-key commands.
use super::*;
use ringlane_seeded::prelude::*;

proptest! {
    #[test]
    fn short_lengths_are_read_like_any(line in "[$]?[/0-9:]{0,3}\r?\n?x?") {
        assert_eq!(bulk_length(line.as_bytes()), any_bulk_length(line.as_bytes()));
    }

    #[test]
    fn a_text_is_a_number_if_that_is_how_the_number_is_written(text in prop::collection::vec(prop::sample::select(&b"-+00123456789999"[..]), 0..22)) {
        let text = String::from_utf8(text).unwrap();
        let number = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
        assert_eq!(integer(text.as_bytes()), number);
    }
}

#[test]
fn no_byte_but_a_digit_is_taken_for_one_at_any_place() {
    for (at, byte) in (1..13).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
        let mut text = *b"9876543210999";
        text[at] = byte;
        let number = str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
        assert_eq!(integer(&text), number, "{text:?}");
    }
}

#[test]
fn whole_numbers_are_written_in_one_way_only() {
    for (text, number) in [("0", 0), ("-1", -1), ("10", 10), ("-9223372036854775808", i64::MIN)] {
        assert_eq!(integer(text.as_bytes()), Some(number));
    }
    for bad in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "0x1"] {
        assert_eq!(integer(bad.as_bytes()), None, "{bad:?}");
    }
}

#[test]
fn arguments_read_back_whatever_their_bytes_are() {
    let mut list = Vec::new();
    let arguments: [&[u8]; 4] = [b"", b"a", b"\r\n$1\r\n", &[0xff; 300]];
    arguments.iter().for_each(|argument| Arguments::push(&mut list, argument));
    assert_eq!(Arguments(&list).collect::<Vec<_>>(), arguments);
}

#[test]
fn malformed_arguments_end_the_list() {
    for bad in ["", "$", "$1", "$\r\n", "$1\r\n", "$1\r\na\r", "$-1\r\n", "1\r\na\r\n"] {
        assert_eq!(Arguments(bad.as_bytes()).next(), None, "{bad:?}");
    }
    let endless = b"$99999999999999999999\r\n";
    assert_eq!(Arguments(endless).next(), None);
}

#[test]
fn codes_of_functions_name_them() {
    for function in KeyCommand::ALL {
        assert_eq!(KeyCommand::from_code(*function as u16), Some(*function));
    }
    assert_eq!(KeyCommand::from_code(0), None);
}
