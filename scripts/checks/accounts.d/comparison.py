"""Compares a lab's account with the commands and the observations of scripts/checks/accounts."""

from collections import defaultdict
from itertools import product
from typing import Any

from episodes import Action
from observers import Observers

Record = dict[str, Any]


def distance(moment: float, begin: float, end: float) -> float:
    return max(begin - moment, moment - end, 0)


class Comparison:
    def __init__(self, account: Record, origin: float, actions: list[Action], observers: Observers, tolerance: float, heartbeat: float) -> None:
        self.heartbeat = heartbeat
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
        self.compare_causes()
        self.compare_catch_ups()

    def parts(self, key: str) -> list[Record]:
        return [part for step in self.steps for part in step[key]]

    def time_of(self, microseconds: int | None) -> float:
        return float("inf") if microseconds is None else self.origin + microseconds / 1e6

    def limit(self, is_observed: bool) -> float:
        return max(self.tolerance, self.heartbeat) if is_observed else self.tolerance

    def is_step_of(self, step: Record, action: Action) -> bool:
        """Returns true if the step has the action's time, and no other action is closer by more than a heartbeat."""
        is_harmless = step["what"].startswith("clock") or "delay 1ms" in step["what"]
        if is_harmless != action.is_harmless:
            return False

        moment = self.time_of(step["at_us"])
        nearest = min(distance(moment, one.begin, one.end) for one in self.actions if one.is_harmless == is_harmless)
        return distance(moment, action.begin, action.end) <= min(self.limit(action.is_observed), nearest + self.heartbeat)

    def record(self, kind: str, difference: float, what: str, is_observed: bool = False) -> None:
        self.differences[kind].append(difference)
        if difference > self.limit(is_observed):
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
                kind = "observed outage start" if action.is_observed else "outage start"
                self.record(kind, min(distances, default=float("inf")), action.line, action.is_observed)

        for begin, end in outages:
            what = f"the outage at {begin - self.origin:.3f} s"
            if any(begin + self.tolerance < sent and acked < end - self.tolerance for sent, acked in self.observers.writes):
                self.problems.append(f"a write succeeded during {what}")

            # An outage ends with a new leader, or with a heal before the servers have noticed the fault.
            elected = [abs(seen - end) for seen in self.leaders.values() if begin < seen]
            heals = [action for action in self.actions if action.line.startswith(("heal", "resume"))]
            healed = [distance(end, action.begin, action.end) for action in heals]
            self.record("outage end", min(elected + healed, default=float("inf")), what)

            is_injected = any(distance(begin, one.begin, one.end) <= self.tolerance for one in self.actions if one.ends_quorum or one.stops_writes)
            if not is_injected and not any(distance(seen, begin, end) <= self.tolerance for seen in self.leaders.values()):
                self.problems.append(f"neither a fault nor an election confirms {what}")

    def compare_causes(self) -> None:
        """Checks that each outage stands under the command that removed the quorum, in the order of the commands."""
        positions = []
        for action in self.actions:
            steps = [(index, step) for index, step in enumerate(self.steps) if self.is_step_of(step, action)]
            if action.is_harmless and any(step["outages"] or step["elections"] for _, step in steps):
                self.problems.append(f"an outage or an election is listed under {action.line}")
            if not action.ends_quorum or action.is_indirect:
                continue

            with_outage = [index for index, step in steps if step["outages"]]
            if not with_outage:
                self.problems.append(f"no outage is listed under {action.line}")
            positions += with_outage[:1]

            elections = [election for _, step in steps for election in step["elections"]]
            if action.line.startswith("transfer") and not any("transferred_by" in election for election in elections):
                self.problems.append(f"the {action.line} is not called that")

        if positions != sorted(positions):
            self.problems.append("the outages are not in the order of their causes")

    def compare_waits(self, account: Record, periods: list[tuple[float, float]]) -> None:
        """Compares each server's longest wait in each period with the clocks of its clients."""
        reported = [(wait["node"], self.time_of(wait["from_us"]), self.time_of(wait["to_us"])) for wait in account["waits"]]
        for (begin, end), node in product(periods, self.observers.addresses):
            own, shown = (
                max((to - since for name, since, to in waits if name == node and begin <= since < end), default=0.0)
                for waits in (self.observers.waits, reported)
            )
            what = f"{node} from {begin - self.origin:.1f} s on: clients {own:.3f} s, account {shown:.3f} s"
            self.record("wait", abs(own - shown), what)

    def compare_catch_ups(self) -> None:
        for action in self.actions:
            for node in action.returning:
                end = self.end_of_nearest_catch_up(node, action)
                # A start returns only once the server serves, so its goal is the earlier one.
                latest = action.begin if action.line.startswith("start") else action.end
                self.record("catch-up", distance(end, *(self.arrival(node, action, at) for at in (action.begin, latest))), action.line)

    def end_of_nearest_catch_up(self, node: str, action: Action) -> float:
        """Returns the end of the node's catch-up that overlaps an action, or else is closest to it."""
        periods = [(self.time_of(one["from_us"]), self.time_of(one["to_us"])) for one in self.parts("catch_ups") if one["node"] == node]
        gaps_and_ends = [(max(begin - action.end, action.begin - end, 0), end) for begin, end in periods]
        return min(gaps_and_ends)[1] if gaps_and_ends else float("inf")

    def arrival(self, node: str, action: Action, moment: float) -> float:
        """Returns when a node was first seen, after an action, to serve with what the leader had at `moment`."""
        earlier = [poll for polls in self.observers.polls.values() for poll in polls if poll.time <= moment]
        goal = max(poll.zxid or 0 for poll in earlier)
        polls = [poll for poll in self.observers.polls[node] if poll.time >= action.begin]
        return next((poll.time for poll in polls if poll.mode == "follower" and (poll.zxid or 0) >= goal), float("inf"))
