#![no_main]
//! Fuzzes both formats of the users file and ACL rules: the output of `ACL LIST` must parse back to
//! the same permissions.

use ringlane_protocol::is_command;
use ringlane_types::users::{KeyUse, Rights, Users};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut set = Users::default();
    let outcome = set.set(b"user", input.split(|byte| *byte == b' '), is_command);
    assert_eq!(set.count(), usize::from(outcome.is_ok()), "all rules apply, or none");
    let files = [Users::parse(input).ok(), ringlane_sys::users_file::parse_toml(input).ok()];
    for users in files.iter().flatten().chain([&set]) {
        for user in users.names().filter_map(|name| users.named(name)) {
            let (rights, mut again) = (user.rights(), Rights::NONE);
            for rule in rights.to_string().split_whitespace() {
                again.apply(rule, is_command).expect("a rule that is shown is valid");
            }
            assert_eq!(again, *rights);
            let may = |wanted| rights.check_key(input, wanted).is_ok();
            assert!(may(KeyUse::Read) || !may(KeyUse::Write));
        }
    }
});
