//! A blocking Redis connection that sends generated writes.

use std::collections::VecDeque;

use ringlane_harness::{Client, Receive, resp, wait_for};
use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::ReplyReader;

use super::plan::{Place, Write};
use crate::commands::{Words, error_of, words};

/// Runs the commands in its arguments, each of which follows its length, and returns their replies.
const RUN_ALL: &str = "local replies, at = {}, 1
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies";

/// The replies to the commands of a write. There are none if it was refused as a whole.
pub struct Outcome(Vec<RedisReply>);

impl Outcome {
    /// The commands that did not fail, with their replies.
    pub fn accepted<'a>(
        &'a self,
        write: &'a Write,
    ) -> impl Iterator<Item = (&'a Words, &'a RedisReply)> {
        write.commands.iter().zip(&self.0).filter(|(_, reply)| error_of(reply).is_none())
    }
}

pub struct Session {
    client: Client,
    reader: ReplyReader,
    replies: VecDeque<RedisReply>,
}

impl Session {
    pub fn new(client: Client) -> Self {
        Self { client, reader: ReplyReader::default(), replies: VecDeque::new() }
    }

    /// Sends a pipeline, and returns its replies.
    pub fn call_all(&mut self, commands: &[Words]) -> Vec<RedisReply> {
        self.send_commands(commands);
        commands.iter().map(|_| self.next_reply()).collect()
    }

    /// Sends a command that must succeed.
    pub fn call(&mut self, command: &str) -> RedisReply {
        let reply = self.call_all(&[words(command)]).remove(0);
        assert_eq!(error_of(&reply), None, "{command}");
        reply
    }

    pub fn write(&mut self, write: &Write) -> Outcome {
        self.send(&[write]);
        self.receive(write)
    }

    /// Sends writes as one pipeline.
    pub fn send(&mut self, writes: &[&Write]) {
        self.send_commands(&Vec::from_iter(writes.iter().flat_map(|write| requests(write))));
    }

    /// Waits for the replies to the oldest write that was sent.
    pub fn receive(&mut self, write: &Write) -> Outcome {
        let last = requests(write).iter().map(|_| self.next_reply()).collect::<Vec<_>>().pop();
        Outcome(match (write.place, last.expect("a write has a request")) {
            (Place::Plain, reply) => vec![reply],
            (_, RedisReply::List(replies)) => replies,
            _ => Vec::new(),
        })
    }

    /// Waits until no snapshot is running or scheduled. The last one must have succeeded.
    pub fn wait_for_snapshots(&mut self) {
        let mut info = String::new();
        wait_for("the end of the snapshot", || {
            info = self.call("INFO persistence").text();
            info.contains("rdb_bgsave_in_progress:0") && !info.contains("aof_rewrite_scheduled:1")
        });
        assert!(info.contains("rdb_last_bgsave_status:ok"), "{info}");
    }

    fn send_commands(&mut self, commands: &[Words]) {
        let encoded = Vec::from_iter(commands.iter().map(|command| resp::command(command)));
        self.client.send(&encoded.concat());
    }

    fn next_reply(&mut self) -> RedisReply {
        loop {
            if let Some(reply) = self.replies.pop_front() {
                return reply;
            }
            let mut buffer = [0; 16 << 10];
            let length = self.client.socket().receive(&mut buffer).expect("the server replies");
            assert!(length > 0, "the server has closed the connection");
            self.replies.extend(self.reader.receive(&buffer[..length]).into_iter().map(|it| it.0));
        }
    }
}

/// The commands that a client sends for a write.
pub fn requests(write: &Write) -> Vec<Words> {
    let mut requests = vec![words(&format!("SELECT {}", write.database))];
    let commands = write.commands.iter().cloned();
    match write.place {
        Place::Plain => requests.extend(commands),
        Place::Multi => {
            requests.extend([words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]));
        }
        Place::Script => {
            let number = |number: usize| number.to_string().into_bytes();
            let mut eval = vec!["EVAL".into(), RUN_ALL.into(), number(write.keys.len())];
            eval.extend(write.keys.iter().map(|key| key.clone().into_bytes()));
            eval.extend(
                commands.flat_map(|command| [vec![number(command.len())], command].concat()),
            );
            requests.push(eval);
        }
    }
    requests
}
