//! The commands whose cost may be linear, and in what. Every other cost is at most logarithmic.
//!
//! The instructions follow the complexities that Redis documents. The log may grow only with what a
//! command changes. The links between nodes may also carry what it returns or combines.

use super::Dimension::{self, LongElement, Neighbours, Node, Value};
use super::Meter::{self, Instructions, Logged, Replicated};
use super::probe::Probe;

/// How a cost may grow with a [`Dimension`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Complexity {
    Logarithmic,
    /// Linear in the elements that the command returns, adds or removes.
    Selected,
    Linear,
}

struct Rule {
    complexity: Complexity,
    dimension: Dimension,
    meters: &'static [Meter],
    /// `NAME+OPTION` applies only with that option.
    commands: &'static str,
}

const RULES: &[Rule] = &[
    // They search, hash or free a whole value.
    Rule {
        complexity: Complexity::Linear,
        dimension: Value,
        meters: &[Instructions],
        commands: "BITCOUNT BITPOS DIGEST SET+IFDEQ SET+IFDNE DELEX+IFDEQ DELEX+IFDNE DEL UNLINK \
            LINSERT LPOS LREM XPENDING+IDLE XGROUP|DESTROY JSON.ARRINDEX",
    },
    // They return a whole value, or compute their reply from whole values.
    // A `GEO` search is linear in the points of its area, of which a larger key has more.
    Rule {
        complexity: Complexity::Linear,
        dimension: Value,
        meters: &[Instructions, Replicated],
        commands: "GET GETDEL GETEX GETSET SET+GET MGET DUMP LCS PFCOUNT HGETALL HKEYS HVALS \
            SMEMBERS SINTER SINTERCARD SUNION SDIFF ZINTER ZINTERCARD ZUNION ZDIFF SORT_RO \
            GEOSEARCH GEORADIUS_RO GEORADIUSBYMEMBER_RO",
    },
    // They store a result that is computed from whole values.
    Rule {
        complexity: Complexity::Linear,
        dimension: Value,
        meters: &[Instructions, Logged, Replicated],
        commands: "COPY BITOP PFMERGE SINTERSTORE SUNIONSTORE SDIFFSTORE ZINTERSTORE ZUNIONSTORE \
            ZDIFFSTORE SORT GEOSEARCHSTORE GEORADIUS GEORADIUSBYMEMBER",
    },
    // They work on a range, which can reach to the end of the value.
    Rule {
        complexity: Complexity::Selected,
        dimension: Value,
        meters: &[Instructions, Logged, Replicated],
        commands: "GETRANGE SUBSTR LRANGE LTRIM ZRANGE ZRANGEBYSCORE ZRANGEBYLEX ZREVRANGE \
            ZREVRANGEBYSCORE ZREVRANGEBYLEX ZRANGESTORE ZREMRANGEBYRANK ZREMRANGEBYSCORE \
            ZREMRANGEBYLEX XADD XTRIM XRANGE XREVRANGE XREAD XREADGROUP XAUTOCLAIM JSON.ARRTRIM",
    },
    // They visit each consumer, group or subscriber.
    Rule {
        complexity: Complexity::Linear,
        dimension: Neighbours,
        meters: &[Instructions, Replicated],
        commands: "XINFO|GROUPS XINFO|CONSUMERS XINFO|STREAM+FULL XPENDING XGROUP|DESTROY PUBLISH \
            SPUBLISH",
    },
    // They look for their entries in each group.
    Rule {
        complexity: Complexity::Linear,
        dimension: Neighbours,
        meters: &[Logged, Replicated],
        commands: "XDELEX+DELREF XDELEX+ACKED XACKDEL+DELREF XACKDEL+ACKED XADD+DELREF XADD+ACKED \
            XTRIM+DELREF XTRIM+ACKED",
    },
    // They compare, store or free all elements.
    Rule {
        complexity: Complexity::Linear,
        dimension: LongElement,
        meters: &[Instructions],
        commands: "COPY SORT SORT_RO SINTER SINTERCARD SUNION SDIFF ZINTER ZINTERCARD ZUNION ZDIFF \
            SINTERSTORE SUNIONSTORE SDIFFSTORE ZINTERSTORE ZUNIONSTORE ZDIFFSTORE ZRANGESTORE",
    },
    // The destination is one of its operands.
    Rule {
        complexity: Complexity::Linear,
        dimension: Neighbours,
        meters: &[Instructions, Logged, Replicated],
        commands: "PFMERGE",
    },
    // They visit each key or client.
    Rule {
        complexity: Complexity::Linear,
        dimension: Node,
        meters: &[Instructions],
        commands: "FLUSHALL FLUSHDB SWAPDB SAVE SHUTDOWN CLIENT|LIST CLIENT|KILL",
    },
    // They list keys or channels.
    Rule {
        complexity: Complexity::Linear,
        dimension: Node,
        meters: &[Instructions, Replicated],
        commands: "KEYS PUBSUB|CHANNELS PUBSUB|SHARDCHANNELS",
    },
];

impl Complexity {
    pub fn of(probe: &Probe, meter: Meter) -> Self {
        let matches = |entry: &str| {
            entry.strip_prefix(probe.command.name()).is_some_and(|rest| {
                rest.is_empty() || rest.strip_prefix('+').is_some_and(|it| probe.has_word(it))
            })
        };
        let rule = RULES.iter().find(|rule| {
            rule.dimension == probe.dimension
                && rule.meters.contains(if meter == Meter::Groups { &Replicated } else { &meter })
                && rule.commands.contains(probe.command.name())
                && rule.commands.split(' ').any(matches)
        });
        // Any command may happen to return a long element.
        let usual = if probe.dimension == LongElement { Self::Selected } else { Self::Logarithmic };
        rule.map_or(usual, |rule| rule.complexity)
    }
}

#[test]
fn every_rule_names_commands_of_the_table() {
    let rows = super::rows();
    for entry in RULES.iter().flat_map(|rule| rule.commands.split(' ')) {
        let (name, option) = entry.split_once('+').unwrap_or((entry, ""));
        let mut specs = rows.iter().map(|row| &row.spec().command);
        assert!(specs.any(|it| it.name == name && it.arguments.contains(option)), "{entry}");
    }
}
