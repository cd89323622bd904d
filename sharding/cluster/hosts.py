"""Voters and replicas that share a machine while another one could have them. Pure.

Nothing here changes a cluster whose nodes are all on one host, or each on its own. *Steady* nodes have been live for a
while: only among them is anything moved that works where it is.
"""

from collections import Counter
from collections.abc import Collection
from typing import Final

from .placement import Members

CATALOG_VOTERS_MAX: Final = 3


def catalog_voters(
    members: Members, present: Collection[int], *, dead: Collection[int], live: Collection[int], steady: Collection[int]
) -> list[int]:
    """Who is to vote in the catalog's group, in order of id; `present` do now.

    Who votes goes on doing so until it is dead. A free place goes to the host with the fewest voters. Where none is
    free and all are steady, one voter of a host with several makes room for a steady node of a host with none.
    """
    hosts = {one: member.host for one, member in members.items()}
    if "" in hosts.values() or len({*hosts.values()}) in {1, len(hosts)}:
        # A founder that has not registered has no host yet.
        return sorted(sorted(members, key=lambda one: (one in dead, one not in present, one))[:CATALOG_VOTERS_MAX])
    voters: list[int] = []

    def rank(one: int) -> tuple[bool, bool, bool, int, int]:
        return one in dead, one not in present, one not in live, sum(hosts[v] == hosts[one] for v in voters), one

    while len(voters) < min(CATALOG_VOTERS_MAX, len(members)):
        voters.append(min((one for one in members if one not in voters), key=rank))
    if {*voters} == {*present} and all(one in steady for one in voters):
        counts = Counter(hosts[one] for one in voters)
        crowded = [one for one in voters if counts[hosts[one]] > 1]
        free = [one for one in members if one in steady and hosts[one] not in counts]
        if crowded and free:
            voters[voters.index(max(crowded))] = min(free)
    return sorted(voters)
