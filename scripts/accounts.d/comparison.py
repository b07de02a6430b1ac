"""Compares a lab's account with the commands and the observations of scripts/accounts."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from episodes import Action
from observers import Observers

Record = dict[str, Any]


def distance(moment: float, begin: float, end: float) -> float:
    return max(begin - moment, moment - end, 0)


class Comparison:
    def __init__(self, account: Record, origin: float, actions: list[Action], observers: Observers, tolerance: float) -> None:
        self.origin, self.actions, self.observers, self.tolerance = origin, actions, observers, tolerance
        self.steps: list[Record] = [step for incident in account["incidents"] for step in incident["steps"]]
        self.problems: list[str] = []
        self.differences: dict[str, list[float]] = defaultdict(list)

        # When each leader was first seen to serve, by epoch and node.
        self.leaders: dict[tuple[int, str], float] = {}
        for node, polls in observers.polls.items():
            for poll in polls:
                if poll.mode == "leader" and poll.zxid:
                    self.leaders.setdefault((poll.zxid >> 32, node), poll.time)
        self.election_count = len(self.leaders) - 1

        if any(incident["to_us"] is None for incident in account["incidents"]):
            self.problems.append("an incident is still open")
        self.compare_elections(account["first_leader"])
        self.compare_outages()
        self.compare_catch_ups()

    def parts(self, key: str) -> list[Record]:
        return [part for step in self.steps for part in step[key]]

    def time_of(self, microseconds: int | None) -> float:
        return float("inf") if microseconds is None else self.origin + microseconds / 1e6

    def record(self, kind: str, difference: float, what: str) -> None:
        self.differences[kind].append(difference)
        if difference > self.tolerance:
            self.problems.append(f"{kind} differs by {difference * 1000:.0f} ms: {what}")

    def compare_elections(self, first: Record) -> None:
        reported = sorted((election["epoch"], election["leader"]) for election in [first, *self.parts("elections")])
        if reported != sorted(self.leaders):
            self.problems.append(f"the account has the leaders {reported}, but these were seen: {sorted(self.leaders)}")

    def compare_outages(self) -> None:
        outages = [(self.time_of(outage["from_us"]), self.time_of(outage["to_us"])) for outage in self.parts("outages")]
        for action in self.actions:
            if action.ends_quorum:
                distances = [distance(begin, action.begin, action.end) for begin, _ in outages]
                self.record("outage start", min(distances, default=float("inf")), action.line)

        for begin, end in outages:
            what = f"the outage at {begin - self.origin:.3f} s"
            if any(begin + self.tolerance < sent and acked < end - self.tolerance for sent, acked in self.observers.writes):
                self.problems.append(f"a write succeeded during {what}")

            # An outage ends with a new leader, or with a heal before the servers have noticed the fault.
            elected = [abs(seen - end) for seen in self.leaders.values() if begin < seen]
            heals = [action for action in self.actions if action.line.startswith(("heal", "resume"))]
            healed = [distance(end, action.begin, action.end) for action in heals]
            self.record("outage end", min(elected + healed, default=float("inf")), what)

            is_injected = any(distance(begin, one.begin, one.end) <= self.tolerance for one in self.actions if one.ends_quorum)
            if not is_injected and not any(distance(seen, begin, end) <= self.tolerance for seen in self.leaders.values()):
                self.problems.append(f"neither a fault nor an election confirms {what}")

    def compare_catch_ups(self) -> None:
        for action in self.actions:
            for node in action.returning:
                ends = [self.time_of(one["to_us"]) for one in self.parts("catch_ups") if one["node"] == node]
                end = min((end for end in ends if end >= action.begin - self.tolerance), default=float("inf"))
                # A start returns only once the server serves, so its goal is the earlier one.
                latest = action.begin if action.line.startswith("start") else action.end
                self.record("catch-up", distance(end, *(self.arrival(node, action, at) for at in (action.begin, latest))), action.line)

    def arrival(self, node: str, action: Action, moment: float) -> float:
        """Returns when a node was first seen, after an action, to serve with what the leader had at `moment`."""
        earlier = [poll for polls in self.observers.polls.values() for poll in polls if poll.time <= moment]
        goal = max(poll.zxid or 0 for poll in earlier)
        polls = [poll for poll in self.observers.polls[node] if poll.time >= action.begin]
        return next((poll.time for poll in polls if poll.mode == "follower" and (poll.zxid or 0) >= goal), float("inf"))
