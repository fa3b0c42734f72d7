#!/usr/bin/env python3
"""Long scripts and stored results on nodes with three copies and quorums of two: their time, and the longest turn.

    cargo build --release && benches/replicated_steps.py target/release/ringlane [--elements 1000000] [--keys 6000]

Turns are too long if nodes share a CPU: name one for each with --cpus.
"""

import argparse
import time

from replicated_collections import ADDING, Client, fill, longest_turn, three_nodes, watch_turns

SETTING = "for i = 1, ARGV[1] do redis.call('set', KEYS[1] .. i, i) end return 1"
PUSHING = "for i = 1, ARGV[1] do redis.call('rpush', KEYS[1], i) end return 1"


def measure(options, nodes):
    client = Client(nodes[0])
    fill(client, "{t}set", options.elements, ADDING["set"])
    print("| command | answer | ms | longest turn of each node, us |\n| --- | --- | --- | --- |")
    for name, words in [
        (f"a script that sets {options.keys} keys", ["EVAL", SETTING, "1", "{t}key", str(options.keys)]),
        (f"a script that pushes {options.keys} times", ["EVAL", PUSHING, "1", "{t}list", str(options.keys)]),
        ("SUNIONSTORE", ["SUNIONSTORE", "{t}union", "{t}set"]),
        ("ZUNIONSTORE", ["ZUNIONSTORE", "{t}scores", "1", "{t}set"]),
        ("COPY", ["COPY", "{t}set", "{t}copy"]),
    ]:
        list(map(watch_turns, nodes))
        begun = time.monotonic()
        answer = client.ask(*words)
        took = time.monotonic() - begun
        # The third replica may still be at work.
        time.sleep(took)
        print(f"| {name} | {answer} | {took * 1e3:.0f} | {', '.join(str(longest_turn(it)) for it in nodes)} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--keys", type=int, default=6000)
    parser.add_argument("--cpus", help="one for each node, such as 0,1,2")
    options = parser.parse_args()
    with three_nodes(options, "-m", "1024", "--scripts", "on") as nodes:
        measure(options, nodes)


if __name__ == "__main__":
    main()
