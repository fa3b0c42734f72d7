"""Sends the same random commands to Ringlane and to Valkey 9.1, and compares their replies and their data.

    python3 tests/clients/differential_test.py target/release/ringlane
    python3 tests/clients/differential_test.py target/release/ringlane --seed 7 --only streams --keep-going

RINGLANE_VALKEY names valkey-server, unless it is on the PATH or in target/ci/valkey/bin. A difference is printed with
the fewest commands that show it. differential/intended.py lists the differences that do not count.
"""

import argparse
import sys
import time
from collections.abc import Iterator

from differential import servers
from differential.families import TEXTS
from differential.play import ServerLost, Table
from differential.report import Difference
from differential.rounds import Round, generate
from differential.shrink import shrink

NODES = {"one": 1, "three": 3}
DEFAULT_ROUNDS = {"one": 450, "three": 200}
DEFAULT_SECONDS = 25


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the Ringlane binary")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seconds", type=float, help=f"the time for each target (default: {DEFAULT_SECONDS} at most)")
    parser.add_argument("--round", type=int, help="play only the round with this number")
    parser.add_argument("--target", choices=[*NODES, "both"], default="both")
    parser.add_argument("--only", metavar="FAMILY,...", default=",".join(TEXTS), help="default: %(default)s")
    parser.add_argument("--keep-going", action="store_true", help="print every distinct difference")
    parser.add_argument("--subject-valkey", action="store_true", help="compare Valkey with itself")
    options = parser.parse_args()
    if unknown := set(options.only.split(",")) - set(TEXTS):
        parser.error(f"unknown families: {', '.join(sorted(unknown))}")
    return options


def explore(options: argparse.Namespace, target: str, tables: dict[int, Table]) -> int:
    """Plays rounds, prints the differences and returns their number."""

    def replay(round: Round) -> Iterator[Difference]:
        return tables[round.protocol].play(round, check_state=False)

    numbers = range(sys.maxsize if options.seconds else DEFAULT_ROUNDS[target])
    only = "" if options.only == ",".join(TEXTS) else f" --only {options.only}"
    started = time.monotonic()
    deadline = started + (options.seconds or DEFAULT_SECONDS)
    seen = set()
    rounds = commands = 0
    for number in numbers if options.round is None else [options.round]:
        flags = f"--target {target} --seed {options.seed} --round {number}{only}"
        try:
            round = generate(f"{options.seed}/{number}", options.only.split(","), NODES[target], tables[2].spare)
            differences = tables[round.protocol].play(round, check_state=True)
            for difference in list(differences) if options.keep_going else filter(None, [next(differences, None)]):
                if difference.signature not in seen:
                    seen.add(difference.signature)
                    seconds = min(2, deadline - time.monotonic()) if options.keep_going else 15
                    smallest = shrink(difference, replay, seconds)
                    print(f"DIFFERENCE in RESP{smallest.round.protocol}, {flags}\n{smallest}\n", flush=True)
        except ServerLost as error:
            raise SystemExit(f"FAILED in or just before {flags}: {error}")
        rounds += 1
        commands += sum(len(batch.commands) for batch in round.batches)
        if time.monotonic() > deadline or (seen and not options.keep_going):
            break
    took = time.monotonic() - started
    print(f"{target}: {len(seen)} differences in {rounds} rounds, {commands} commands, {took:.0f} s", flush=True)
    return len(seen)


def main() -> int:
    options = parse_options()
    valkey = servers.find_valkey()
    binary = valkey if options.subject_valkey else options.binary
    differences = 0
    with servers.valkey(valkey) as reference, servers.valkey(valkey) as spare:
        for target in NODES if options.target == "both" else [options.target]:
            with servers.subject(binary, NODES[target], options.subject_valkey) as nodes:
                ports = reference.port, spare.port, [node.port for node in nodes]
                tables = {protocol: Table(protocol, *ports, options.subject_valkey) for protocol in (2, 3)}
                differences += explore(options, target, tables)
            if differences and not options.keep_going:
                break
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
