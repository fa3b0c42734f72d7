//! Worst-case scripting commands for the event-loop latency test.

use ringlane_protocol::resp::RespCommand;
use ringlane_protocol::resp::RespCommand::*;

/// Requests of a flood, of short and of long ones.
const FLOOD: usize = 500;
const LONG: usize = 20;

/// What a command does most with, as in the table for all of them.
pub(crate) fn largest(command: RespCommand) -> &'static [(usize, &'static str)] {
    match command {
        Eval => &[(FLOOD, "EVAL {calling} 1 counter 2"), (1, "EVAL {calling} 1 counter 20000")],
        EvalRo => {
            &[(1, "EVAL_RO {looping} 0"), (1, "EVAL_RO {matching} 1 a"), (LONG, "EVAL_RO {key} 0")]
        }
        EvalSha => &[(LONG, "EVALSHA {key} 0")],
        EvalShaRo => &[(FLOOD, "EVALSHA_RO none 250 {few}")],
        FCall => &[(1, "FUNCTION LOAD REPLACE {library}"), (FLOOD, "FCALL f 1 a")],
        FCallRo => &[(LONG, "FCALL_RO {key} 0")],
        Script => &[(LONG, "SCRIPT {key}")],
        Functions => &[(LONG, "FUNCTION {key}")],
        ScriptLoad => &[(LONG, "SCRIPT LOAD {key}")],
        ScriptExists => &[(LONG, "SCRIPT EXISTS {few}")],
        ScriptShow => &[(LONG, "SCRIPT SHOW {key}")],
        ScriptFlush => &[(FLOOD, "SCRIPT FLUSH")],
        ScriptKill => &[(FLOOD, "SCRIPT KILL")],
        ScriptHelp => &[(FLOOD, "SCRIPT HELP")],
        FunctionLoad => &[(LONG, "FUNCTION LOAD REPLACE {library}")],
        FunctionDelete => &[(LONG, "FUNCTION DELETE {key}")],
        FunctionFlush => &[(FLOOD, "FUNCTION FLUSH")],
        FunctionList => {
            &[(1, "FUNCTION LOAD REPLACE {library}"), (FLOOD, "FUNCTION LIST WITHCODE")]
        }
        FunctionStats => &[(FLOOD, "FUNCTION STATS")],
        FunctionKill => &[(FLOOD, "FUNCTION KILL")],
        FunctionDump => &[(FLOOD, "FUNCTION DUMP")],
        FunctionRestore => &[(LONG, "FUNCTION RESTORE {key}")],
        FunctionHelp => &[(FLOOD, "FUNCTION HELP")],
        _ => unreachable!("{command:?} is not about scripts"),
    }
}

/// The script that a word stands for, or the word.
pub(crate) fn text(word: &str) -> &str {
    match word {
        "{calling}" => "for i = 1, ARGV[1] do redis.call('incr', KEYS[1]) end",
        "{looping}" => "for i = 1, 2e6 do end",
        "{matching}" => "return ('a'):rep(100):find('a*a*a*b')",
        "{library}" => {
            "#!lua name=library\nredis.register_function('f', function(keys) return keys end)"
        }
        word => word,
    }
}
