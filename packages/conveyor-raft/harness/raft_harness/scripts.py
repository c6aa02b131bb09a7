"""Check or rewrite Raft scenarios, which are commands with their expected transcripts.

    python -m conveyor_raft.testing.scripts [--rewrite] FILE...

A script is a test that reads like documentation, so a change in behavior shows up as a readable
diff. `--rewrite` regenerates the transcripts for review. The idea comes from etcd's `rafttest`.

A script consists of blocks that are separated by empty lines. A block has optional `#` comments,
one command, `----` and the transcript. Nothing happens without a command: messages stay in flight
until they are delivered or dropped, writes are pending until `write`, and clocks are frozen until
a command advances them.

    cluster 3 [option=number ...]  three fresh nodes, with fields of `CoreOptions`; without
                                   `pre_vote=1` and `check_quorum=1` elections are the paper's;
                                   with `pipelined=1` several writes are in flight to a disk
    pass MS [N...]                 let time pass for these nodes (or all); due timers run out
    freeze MS N...                 let time pass while these processes are suspended
    campaign N                     expire the node's election timer
    wake N                         let the node's next timer run out: heartbeats, asking again
    propose N WORD...              propose commands, in one frame; `refuse`, `break` and `clock` are
                                   what the state machine refuses, fails at, and must not look at
    read N [lease]                 ask when a read may run at N
    transfer N [M]                 let leader N hand its leadership over, to M
    deliver [A->B] [Kind]          deliver matching messages, oldest first (skip=K, n=K: only some);
                                   also A-> or ->B
    drop ... | copy ...            lose them; deliver copies of them
    forge A->B Kind term=T F=V...  deliver a fabricated message (`script_words` says how)
    write N [n=K [at_once]]        let (K) writes become durable; all of them before N is told
    report N ID                    tell node N again, or late, that its writes up to ID are durable
    apply N                        let what is committed be applied
    fail N                         let the node's oldest write fail
    settle [N...]                  deliver, write and apply until these nodes (or all) are idle
    peer N M up|down               tell node N that its connection to node M came up or went down
    spawn N | wipe N               a new node with an empty disk; give node N an empty disk
    change N add=4 promote=4 ...   begin to change the membership (also demote, remove, update,
                                   expected=INDEX/TERM)
    members [N...]                 print who belongs to the cluster, as these nodes know it
    crash N [kept=K] | restart N   lose the process and messages in flight to it; K writes are kept
    forget N K                     let a dead node's disk lose its vote and all entries from K on
    snapshot N                     take a snapshot of the node's state
    stream [A->B] | break [A->B]   deliver what is missing of offered snapshots; end their streams
    piece A->B FROM LENGTH         deliver some bytes of an offered snapshot
    show [N...]                    print role, term, log and indexes
    expect N fact=value...         fail, even under `--rewrite`, if the node is different

`quietly` before a command leaves only changes of roles and the ends of proposals in the transcript.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from difflib import unified_diff
from itertools import islice
from pathlib import Path

from raft_harness.script import Script, ScriptError

_RULE = "----"

__all__ = ["Script", "ScriptError", "main", "run_script"]


def run_script(text: str) -> str:
    """Run all commands of a script and return it with up-to-date transcripts."""
    script = Script()
    blocks = []
    for block in text.strip().split("\n\n"):
        lines = block.splitlines()
        comments = [line for line in lines if line.startswith("#")]
        rest = [line for line in lines if not line.startswith("#")]
        if rest:
            comments += [rest[0], _RULE, *script.run(rest[0])]
        blocks.append("\n".join(comments))
    return "\n\n".join(blocks) + "\n"


def main(argv: Sequence[str] | None = None) -> int:
    """Check or rewrite scripts; return 1 if one differs, and print how."""
    parser = argparse.ArgumentParser(prog="python -m conveyor_raft.testing.scripts")
    parser.add_argument("files", nargs="+", type=Path)
    parser.add_argument("--rewrite", action="store_true", help="make the code's behaviour the rule")
    arguments = parser.parse_args(argv)
    differing = 0
    for file in arguments.files:
        before = file.read_text()
        try:
            after = run_script(before)
        except ScriptError as error:
            differing += 1
            print(f"fails: {file}: {error}")
            continue
        if after == before:
            continue
        if arguments.rewrite:
            file.write_text(after)
            print(f"rewritten: {file}")
        else:
            differing += 1
            print(f"differs: {file}; what it says (-) and what happens (+):")
            lines = (before.splitlines(), after.splitlines())
            print(*islice(unified_diff(*lines, lineterm=""), 2, None), sep="\n")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
