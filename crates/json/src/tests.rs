//! In these tests, any array or object above 24 bytes is split into rows.

use ringlane_types::call::Arguments;
use ringlane_types::call::KeyCommand::{self, *};
use ringlane_types::limit_errors::COMPLEX_PATH;

use crate::{Changes, Limits, TOO_DEEP, run};

mod model;

/// A document whose rows are in a vector.
#[derive(Clone, Debug, Default)]
struct Bench {
    rows: Vec<Vec<u8>>,
    /// The bytes of the rows that the last command has written.
    written_bytes: usize,
}

impl Bench {
    fn of(text: &str) -> Self {
        let mut bench = Self::default();
        assert_eq!(bench.ask(JsonSet, &["$", text]), "+OK");
        bench
    }

    /// Runs a command, and returns the lines of its reply without the lengths of strings.
    fn ask(&mut self, command: KeyCommand, words: &[&str]) -> String {
        let mut arguments = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut arguments, word.as_bytes()));
        let limits = Limits { added_bytes_max: 1 << 20, reply_bytes_max: 1 << 20 };
        let mut reply = Vec::new();
        match run(command, Arguments(&arguments), &self.rows[..], limits, &mut reply) {
            Ok(changes) => self.apply(changes),
            Err(why) => return format!("-{why}"),
        }
        let reply = String::from_utf8_lossy(&reply);
        Vec::from_iter(reply.split_terminator("\r\n").filter(|it| !it.starts_with('$'))).join(" ")
    }

    fn apply(&mut self, Changes { inserted, overwritten, removed }: Changes) {
        self.written_bytes = inserted.iter().chain(&overwritten).map(|(_, rows)| rows.len()).sum();
        for (index, row) in overwritten {
            assert!(row.len() <= self.rows[index].len(), "it needs no memory");
            self.rows[index] = row;
        }
        let old = std::mem::take(&mut self.rows);
        let mut inserted = inserted.iter().peekable();
        for index in 0..=old.len() {
            while let Some((_, rows)) = inserted.next_if(|(before, _)| *before == index) {
                self.rows.extend(Arguments(rows).map(<[u8]>::to_vec));
            }
            let stays = !removed.iter().any(|range| range.contains(&index));
            self.rows.extend(old.get(index).filter(|_| stays).cloned());
        }
        assert!(inserted.next().is_none(), "the insertions ascend");
    }

    fn text(&mut self) -> String {
        self.ask(JsonGet, &[])
    }

    /// Checks the reply of each command. Its words are separated by two spaces.
    fn replies(&mut self, cases: &[(KeyCommand, &str, &str)]) {
        for (command, words, reply) in cases {
            let words = Vec::from_iter(words.split("  ").filter(|it| !it.is_empty()));
            assert_eq!(self.ask(*command, &words), *reply, "{command:?} {words:?}");
        }
    }
}

#[test]
fn text_keeps_the_order_of_members_and_the_spelling_of_numbers() {
    for (text, stored) in [
        (" { \"z\" : 1.50 ,\n\"a\":[ 1E+2, -0, 1e-7 ] } ", r#"{"z":1.50,"a":[1E+2,-0,1e-7]}"#),
        (r#"{"b":1,"a":2,"\u0062":{"c":1,"c":2}}"#, r#"{"b":{"c":2},"a":2}"#),
        (r#""\/\u00e9\ud83d\ude00\u000a\u0001 \"""#, r#""/é😀\n\u0001 \"""#),
        ("123456789012345678901234567890", "123456789012345678901234567890"),
    ] {
        assert_eq!(Bench::of(text).text(), stored);
    }
}

#[test]
fn invalid_text_is_refused() {
    let invalid = "|[1,]|{\"a\"}|{\"a\":1,}|01|1.|-|.5|1e|1e999|tru|nulll|\"a|\"\\x\"|\"\\ud800\"|\"\n\"|1 2|{1:2}|[";
    for text in invalid.split('|') {
        let reply = Bench::default().ask(JsonSet, &["$", text]);
        assert_eq!(reply, "-ERR the value is not valid JSON", "{text}");
    }
}

#[test]
fn paths_select_as_in_rfc_9535() {
    let text =
        r#"{"o":{"j":1,"k":2},"a":[5,3,[{"j":4},{"k":6}],"kilo",null],"in-stock":true,"é\"":0}"#;
    let mut bench = Bench::of(text);
    for (path, matches) in [
        ("$.o[*,'j']", "[1,2,1]"),
        ("$..j", "[1,4]"),
        ("$.a[-1,0]", "[null,5]"),
        ("$.a[1::2]", r#"[3,"kilo"]"#),
        ("$.a[:0:-3]", "[null,3]"),
        ("$.a[9]", "[]"),
        ("$.in-stock", "[true]"),
        (r#"$["\u00e9\""]"#, "[0]"),
        ("$.a.[?(@>3)]", "[5]"),
        ("$.a[?@ == null || @ >= 'k']", r#"["kilo",null]"#),
        ("$..[?@.j && !(@.j < $.o.k)]", r#"[{"j":4}]"#),
        ("$.a[?length(@) == 2 && count(@..*) == 4][0].j", "[4]"),
        ("$.a[?match(@, 'k.')]", "[]"),
        ("$.a[?(@ =~ '(?i)IL')]", r#"["kilo"]"#),
        ("$[?@.k == 2.0].j", "[1]"),
        ("o.k", "2"),
        ("..k", "2"),
        ("['a'][1]", "3"),
        ("none", "-ERR Path does not exist"),
        ("$.a[", "-ERR the path is not valid JSONPath"),
        ("$[?@.* == 1]", "-ERR the path is not valid JSONPath"),
    ] {
        assert_eq!(bench.ask(JsonGet, &[path]), matches, "{path}");
    }
}

#[test]
fn only_the_operator_of_redis_has_anchors() {
    Bench::of(r#"["ab","^a","b$"]"#).replies(&[
        (JsonGet, "$[?@=~'^a']", r#"["ab"]"#),
        (JsonGet, "$[?search(@,'^a')]", r#"["^a"]"#),
        (JsonGet, "$[?match(@,'[^a]$')]", r#"["b$"]"#),
    ]);
}

#[test]
fn each_syntax_has_its_replies() {
    Bench::of(r#"{"a":[1,2.0],"b":{"a":"x","t":false},"n":9223372036854775807}"#).replies(&[
        (JsonGet, "b.a  n", r#"{"b.a":"x","n":9223372036854775807}"#),
        (JsonGet, "b.a  $.z", r#"{"b.a":["x"],"$.z":[]}"#),
        (JsonGet, "INDENT  _  NEWLINE  |  SPACE  ~  $.b", r#"[|_{|__"a":~"x",|__"t":~false|_}|]"#),
        (JsonGetOrNull, "z", "_"),
        (JsonType, "$..a", "*1 *2 array string"),
        (JsonType, "a[1]", "*1 number"),
        (JsonArrLen, "$..a", "*2 :2 _"),
        (JsonArrLen, "b", "-WRONGTYPE wrong type of path value"),
        (JsonObjKeys, "", "*3 a b n"),
        (JsonObjLen, "z", "_"),
        (JsonResp, "", "*7 +{ a *3 +[ :1 ,2.0 b *5 +{ a x t +false n :9223372036854775807"),
        (JsonToggle, "..t", "true"),
        (JsonToggle, "$.b.*", "*2 _ :0"),
        (JsonStrAppend, "..a  \"é\"", ":3"),
        (JsonNumIncrBy, "$.a[*]  1", "*2 :2 ,3.0"),
        (JsonNumMultBy, "n  2", "*1 ,18446744073709551614"),
        (JsonNumMultBy, "n  1e300", "-ERR result is not a number"),
        (JsonArrIndex, "a  3", ":-1"),
        (JsonArrIndex, "$.a  3.0  -1", "*1 :1"),
        (JsonArrInsert, "a  3  0", "-ERR index out of bounds"),
        (JsonArrInsert, "a  -1  7  8", ":4"),
        (JsonArrPop, "$..a  99", "*2 3.0 _"),
        (JsonArrTrim, "a  1  -1", ":2"),
        (JsonSet, "$.b.a  1  NX", "_"),
        (JsonSet, "$.z.y  1", "_"),
        (JsonSet, "$.a[2]  1", "-ERR index out of bounds"),
        (JsonMerge, r#"$  {"n":null,"b":{"t":{"u":null}},"c":1}"#, "+OK"),
        (JsonGet, "", r#"{"a":[7,8],"b":{"a":"xé","t":{}},"c":1}"#),
        (JsonClear, "$..*", ":3"),
        (JsonDel, "$..*", ":3"),
        (JsonDel, "", ":1"),
        (JsonSet, "a  1", "-ERR new objects must be created at the root"),
        (JsonArrLen, "", "_"),
        (JsonArrLen, "$", "-ERR could not perform this operation on a key that doesn't exist"),
    ]);
}

#[test]
fn no_command_nests_a_document_deeper_than_128() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let too_deep = format!("-{TOO_DEEP}");
    let mut bench = Bench::of(&nested(128));
    assert_eq!(bench.ask(JsonSet, &["$", &nested(129)]), too_deep);
    assert_eq!(bench.ask(JsonSet, &["$[0]", &nested(128)]), too_deep);
    assert_eq!(bench.ask(JsonArrAppend, &["$..*", "[]"]), too_deep);
    assert_eq!(bench.text(), nested(128));
    assert!(!bench.ask(JsonArrAppend, &["$..*", "1"]).starts_with('-'));
}

#[test]
fn a_hostile_path_gets_an_error() {
    let mut bench = Bench::of(&("[\"a\",".repeat(100) + "1" + &"]".repeat(100)));
    for path in [
        "$..*..*..*..*..*..*".into(),
        format!("${}", "[*,*,*,*]".repeat(40)),
        "$..[?$..[?$..[?$..*]]]".into(),
        format!("$[?{}@{}]", "(".repeat(40), ")".repeat(40)),
        "$[?match(@, '((a{99}){99}){99}')]".into(),
        format!("${}", ".a".repeat(40_000)),
    ] {
        assert_eq!(bench.ask(JsonDel, &[&path]), format!("-{COMPLEX_PATH}"), "{path:.40}");
    }
}

#[test]
fn a_change_writes_only_the_rows_that_it_touches() {
    let members = (0..5000).map(|number| format!(r#""user{number}":{{"visits":[{number}]}}"#));
    let mut bench = Bench::of(&format!("{{{}}}", Vec::from_iter(members).join(",")));
    for (command, words) in [
        (JsonNumIncrBy, ["$.user4000.visits[0]", "1"]),
        (JsonArrAppend, ["$.user17.visits", "1"]),
        (JsonSet, ["$.new", "1"]),
        (JsonMerge, ["$", r#"{"user1":null,"user2":{"a":1}}"#]),
    ] {
        assert!(!bench.ask(command, &words).starts_with('-'));
        assert!((1..150).contains(&bench.written_bytes), "{command:?}: {}", bench.written_bytes);
    }
}
