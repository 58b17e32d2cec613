"""What the proof shows. Read this file to judge what it is worth; the invariant is only a means."""

from history import History
from logic import Truth, all_of, any_of
from state import State
from symbolic import for_all, given, same

Claims = dict[str, Truth]


def properties(s: State, h: History) -> Claims:
    """Returns what holds in every state that a cluster can reach."""
    memory = s.memory
    return {
        "a term has one leader": all_of(
            for_all(lambda n: given(s.leaders.has(n), s.led.has(n, memory[n].term))),
            for_all(lambda n, c, t: given(s.led.has(n, t), s.led.has(c, t), n == c)),
        ),
        "logs with a common entry are equal up to it": for_all(
            lambda n, c, e: given(
                memory[n].log.has(e), memory[c].log.has(e), memory[n].log.up_to(e.at).equals(memory[c].log.up_to(e.at))
            )
        ),
        "a leader has all that was committed up to its term": for_all(
            lambda n, t: given(s.leaders.has(n), t <= memory[n].term, h.committed[t].is_within(memory[n].log))
        ),
        "one entry is committed at an index": for_all(
            lambda t, e, u, f: given(h.committed[t].has(e), h.committed[u].has(f), e.at == f.at, same(e, f))
        ),
        "a node commits and applies only what a leader has committed": for_all(
            lambda n, k: given(
                any_of(k <= memory[n].commit, k <= s.applied[n]),
                memory[n].log.up_to(k).equals(h.committed[h.newest].up_to(k)),
            )
        ),
        "a read sees the entry that is due": for_all(lambda r, k: given(h.answers.has(r, k), h.due[r].at <= k)),
    }


def step_properties(s: State, h: History, after: State, later: History) -> Claims:
    """Returns what holds for every step from such a state."""
    return {
        "a node that has led a term stays on record": for_all(lambda n, t: given(s.led.has(n, t), after.led.has(n, t))),
        "a commit is never undone": for_all(lambda t: h.committed[t].is_within(later.committed[t])),
        "a node keeps the entries up to its commit index": for_all(
            lambda n, k: given(
                k <= s.memory[n].commit,
                k <= after.memory[n].commit,
                s.memory[n].log.up_to(k).equals(after.memory[n].log.up_to(k)),
            )
        ),
        "all that is committed when a read begins is due": for_all(
            lambda r, t, e: given(s.newest_read < r, r <= after.newest_read, h.committed[t].has(e), e.at <= later.due[r].at)
        ),
        "what is due to a read stays due": for_all(lambda r: given(r <= s.newest_read, same(h.due[r], later.due[r]))),
    }
