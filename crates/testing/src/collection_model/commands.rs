//! Decodes arbitrary bytes into commands on collections.

use crate::shard_model::Input;
use ringlane_types::call::KeyCommand::{self, *};

/// Commands with their arguments: `i` an index, `c` a count, `n` any small number, `t` a TTL, `e` an element, `E` a run
/// of them, `V` and `S` the same with values behind them or scores before, `F` with FIELDS and their number.
const COMMANDS: &[(KeyCommand, &str)] = &[
    (LPush, "E"),
    (RPush, "E"),
    (RPush, "e"),
    (LPop, "c"),
    (RPop, "c"),
    (LIndex, "i"),
    (LRange, "i i"),
    (LSet, "i e"),
    (LInsert, "BEFORE e e"),
    (LInsert, "AFTER e e"),
    (LRem, "n e"),
    (LRem, "0 e"),
    (LTrim, "c i"),
    (LPos, "e"),
    (LLen, ""),
    (SAdd, "E"),
    (SAdd, "e"),
    (SRem, "E"),
    (SMIsMember, "E"),
    (SMembers, ""),
    (SCard, ""),
    (SPop, "c"),
    (HSet, "V"),
    (HSet, "e e"),
    (HSetNx, "e e"),
    (HIncrBy, "e n"),
    (HDel, "E"),
    (HMGet, "E"),
    (HGetAll, ""),
    (HLen, ""),
    (HRandField, "c"),
    (HPExpire, "t F"),
    (HPExpire, "t NX F"),
    (HPExpire, "t XX F"),
    (HPExpire, "t GT F"),
    (HPExpire, "t LT F"),
    (HPersist, "F"),
    (HPTtl, "F"),
    (ZAdd, "S"),
    (ZAdd, "n e"),
    (ZIncrBy, "n e"),
    (ZRem, "E"),
    (ZMScore, "E"),
    (ZRank, "e"),
    (ZCard, ""),
    (ZCount, "n n"),
    (ZRange, "i i WITHSCORES"),
    (ZRevRange, "i i WITHSCORES"),
    (ZRangeByScore, "n n WITHSCORES"),
    (ZPopMax, "c"),
    (ZRemRangeByRank, "c c"),
    (ZRemRangeByScore, "n n"),
];

/// What the elements of a run look like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Elements {
    kind: u8,
    /// How many different ones there are.
    count: usize,
}

impl Elements {
    pub(super) fn choose(input: &mut Input<'_>) -> Self {
        Self { kind: input.byte() % 6, count: [4, 40, 200, 1500][usize::from(input.byte() % 4)] }
    }

    /// Integers of all widths, equal lengths, any lengths; a few that are none of these.
    fn get(self, number: usize) -> String {
        let number = number % self.count;
        match self.kind {
            0 => (number as i64 - 20).to_string(),
            1 => ((number as i64 - 9) << (number % 5 * 12)).to_string(),
            2 if number % 37 != 3 => number.to_string(),
            3 => format!("id:{number:05}"),
            4 if number % 29 == 1 => format!("{number:.<0$}", 250 + 2 * number),
            _ if number == 0 => String::new(),
            _ => format!("{number:0>0$}", number % 36),
        }
    }

    pub(super) fn command(self, input: &mut Input<'_>) -> (KeyCommand, Vec<String>) {
        let (function, pattern) = COMMANDS[usize::from(input.byte()) % COMMANDS.len()];
        let mut words = Vec::new();
        for word in pattern.split_whitespace() {
            let (first, small) = (usize::from(input.short()), i64::from(input.byte() as i8));
            let length =
                1 + small.unsigned_abs() as usize * if small < 0 { 3 } else { 0 } + first % 3;
            let run = (first..first + length).map(|number| (number, self.get(number)));
            match word {
                "i" => {
                    words.push(((first % (2 * self.count)) as i64 - self.count as i64).to_string())
                }
                "c" => words.push((first % length).to_string()),
                "n" => words.push((small % 20).to_string()),
                "t" => words.push((first % 300 * 10).to_string()),
                "e" => words.push(self.get(first)),
                "E" => words.extend(run.map(|it| it.1)),
                "V" => words.extend(run.flat_map(|(at, it)| [it, self.get(at + length)])),
                "S" => words.extend(run.flat_map(|(at, it)| [(at * length % 23).to_string(), it])),
                "F" => {
                    words.extend(["FIELDS".into(), length.to_string()]);
                    words.extend(run.map(|it| it.1));
                }
                word => words.push(word.into()),
            }
        }
        (function, words)
    }
}
