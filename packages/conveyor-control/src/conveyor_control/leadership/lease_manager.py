"""Leader election for one process: acquire, renew and release the lease.

Invariants:

- The holder computes its remaining time locally (`is_leader`), on a monotonic clock. Its leadership
  ends on time even if the store fails or hangs, or the process was frozen.
- Any process whose `should_acquire` returns True may become leader, but none takes a lease that is
  still being renewed.
- A candidate also waits out a lease with its own node ID, and one that was deleted.
- A renewal whose response was lost is recognised later, and is not mistaken for another process's
  lease.
- The loop survives any store failure or content: it logs, counts and retries.

If the leader crashes, another process takes over within `renew_interval + ttl * (1 + clock_error)`
of the last renewal, plus a few store calls. If the leader releases the lease, another process takes
over at its next poll, or immediately if the store has change notifications.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.leader_lease import LeaderLease, LeaseObserver
from conveyor_control.errors import LeaseError
from conveyor_control.leadership.leader_lease import LEASES, Acquired, LeaderLeaseStore
from conveyor_control.members import NODE_ID_MAX, NodeId
from conveyor_control.watch import Watch

_log = logging.getLogger(__name__)
_PRUNE_EVERY = 32
_PAUSE_MIN = 0.005


class LeaderLeaseConfig(NamedTuple):
    """The duration and renewal interval of a lease, in seconds. Use the same in every process."""

    ttl: float = 5.0
    renew_interval: float = 2.0
    clock_error: float = 0.05
    """The maximum relative drift between the clock rates of two machines."""

    def check(self) -> None:
        """Validate the configuration.

        Raises:
            ValueError: A value is out of range. The message says what to change.
        """
        if not 0 < self.renew_interval <= self.ttl / 2:
            raise ValueError(
                f"renew_interval is {self.renew_interval:g} s and ttl is {self.ttl:g} s; renew at "
                "least twice per ttl, so that one failed renewal does not end the leadership"
            )
        if not 0 <= self.clock_error <= 0.25:
            raise ValueError(f"clock_error must be from 0 to 0.25, not {self.clock_error:g}")


class LeaderLeaseManager:
    """Runs leader election for one node: acquires, renews and releases the lease.

    A lease alone does not stop a frozen leader from writing after it resumes. Pass `token()` with
    every write, for example to a `FencedRegister`.

    ```python
    manager = LeaderLeaseManager(LeaderLeaseStore(store, ttl_ms=5_000), NodeId(1))
    task = manager.spawn(shutdown)
    await manager.lease_watch().wait_for(lambda _: manager.is_leader())
    token = manager.token()
    ```
    """

    def __init__(
        self,
        store: LeaderLeaseStore,
        me: NodeId,
        config: LeaderLeaseConfig | None = None,
        *,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        """Create a manager for node `me`. No other running process should have that ID."""
        config = config or LeaderLeaseConfig()
        config.check()
        if not 0 < me <= NODE_ID_MAX:
            raise ValueError(f"a node ID must be from 1 to {NODE_ID_MAX}, not {me}")
        if store.ttl_ms != round(config.ttl * 1000):
            raise ValueError(
                f"the store's ttl_ms ({store.ttl_ms} ms) does not match the configured ttl "
                f"({config.ttl:g} s)"
            )
        self._store = store
        self._me = me
        self._config = config
        self._clock = clock
        self._watch: Watch[LeaderLease | None] = Watch(None)
        self._observer = LeaseObserver(me, config.clock_error)
        self._free_at = 0.0
        self._mine: LeaderLease | None = None
        self._held_until = 0.0
        self._holder_pid = 0
        self._warned_of_duplicate = False
        self._aside_until = 0.0
        self._troubled = False
        self._turn = asyncio.Lock()
        self._counts: Counter[str] = Counter()

    def lease_watch(self) -> Watch[LeaderLease | None]:
        """Return a watch of the newest known lease.

        Its value is None if there is no lease, if it has expired, or if another process holds it
        under this node's ID.
        """
        return self._watch

    def is_leader(self) -> bool:
        """Return whether this process holds the lease now. A forked child does not."""
        return self._clock.elapsed() < self._held_until and self._holder_pid == os.getpid()

    def token(self) -> int | None:
        """Return the fencing token for writes, or None if this process is not the leader."""
        return self._mine.token if self._mine is not None and self.is_leader() else None

    def statistics(self) -> dict[str, int]:
        """Return the counters `acquired`, `renewed`, `lost`, `failed` and `unreadable`."""
        return dict(self._counts)

    def spawn(
        self, shutdown: asyncio.Event, should_acquire: Callable[[], bool] = lambda: True
    ) -> asyncio.Task[None]:
        """Start the election loop, which runs until `shutdown` is set, and return its task.

        The caller must keep a reference to the task. `should_acquire` reports whether this process
        is eligible to lead; when it returns False, a held lease is left to expire. For a graceful
        handover, stop the leader's work, call `release`, and then set `shutdown`.
        """
        return asyncio.get_running_loop().create_task(self._run(shutdown, should_acquire))

    async def release(self) -> None:
        """Step down now, and let another process acquire the lease immediately.

        This process does not compete for one `ttl`, so it regains the lease only if no other
        process takes it.

        Raises:
            LeaseError: `Io`. Other processes may have to wait for the lease to expire.
        """
        self._aside_until = self._clock.elapsed() + self._config.ttl
        self._stand_down("it released the lease")
        async with self._turn:
            if self._mine is not None:
                await self._store.release(self._mine)
                self._mine = None

    # Election loop

    async def _run(self, shutdown: asyncio.Event, should_acquire: Callable[[], bool]) -> None:
        changed = self._store.store.watch(f"{LEASES}/") or asyncio.Event()
        try:
            while not shutdown.is_set():
                changed.clear()
                async with self._turn:
                    pause = await self._take_turn(should_acquire())
                events = [shutdown] if self.is_leader() else [shutdown, changed]
                await _any_of(events, pause)
        finally:
            self._stand_down("it is shutting down")

    async def _take_turn(self, fit: bool) -> float:
        """Renew or poll the lease, and return the seconds until the next iteration."""
        config, began = self._config, self._clock.elapsed()
        limit = self._held_until - began if self.is_leader() else config.ttl
        pause, problem = config.renew_interval, ""
        try:
            async with asyncio.timeout(limit):
                if self.is_leader() and self._mine is not None:
                    if fit:
                        await self._write(self._mine)
                else:
                    await self._look(fit)
        except (LeaseError, TimeoutError) as error:
            self._counts["unreadable" if isinstance(error, LeaseError.Json) else "failed"] += 1
            pause, problem = pause / 4, str(error) or "the store is not responding"
        if problem and not self._troubled:
            _log.warning("node %s cannot use the leader lease: %s", self._me, problem)
        self._troubled = bool(problem)
        if not problem:
            pause -= await self._check_for_newer_lease()
        now = self._clock.elapsed()
        if self._held_until:
            if not self.is_leader():
                self._stand_down("the lease has expired")
            return max(_PAUSE_MIN, min(pause, self._held_until - now))
        waits = self._free_at - now
        return max(_PAUSE_MIN, min(pause, waits)) if waits > 0 else pause

    async def _check_for_newer_lease(self) -> float:
        """Stand down if another process has a later lease or token; return the seconds this took.

        A renewal only proves that the next number was free. After leases were deleted, two
        processes can renew at different numbers without ever colliding.
        """
        if not self.is_leader() or self._mine is None:
            return 0.0
        began = self._clock.elapsed()
        with suppress(LeaseError, TimeoutError):
            async with asyncio.timeout(min(self._config.renew_interval, self._held_until - began)):
                lease = await self._store.load()
                if lease and not self._store.is_mine(lease) and lease.seq >= self._mine.seq:
                    self._follow(lease)
                elif await self._store.is_superseded(self._mine):
                    self._stand_down("a higher fencing token was issued")
        return min(self._clock.elapsed() - began, self._config.renew_interval)

    async def _look(self, fit: bool) -> None:
        """Read the current lease, and acquire it if it is free."""
        lease = await self._store.load()
        now = self._clock.elapsed()
        self._observe(lease, now)
        if fit and self._is_free(lease, now):
            known = self._store.highest_token
            if await self._store.load_highest_token() > known:
                self._observer.restart(self._clock.elapsed())
            self._observe(lease, now)
        free = self._is_free(lease, now)
        if free and fit and now >= self._aside_until:
            if self._store.is_outdated(lease):
                _log.warning("leases in %s were deleted; node %s is taking over", LEASES, self._me)
            await self._write(lease)
        else:
            self._publish(None if free else lease)

    def _is_free(self, lease: LeaderLease | None, now: float) -> bool:
        mine = lease is not None and self._store.is_mine(lease) and lease.ttl_ms > 0
        return (mine and not self._store.is_outdated(lease)) or now >= self._free_at

    def _observe(self, lease: LeaderLease | None, now: float) -> None:
        """Time the newest lease, and warn once about a duplicate node ID."""
        renewed = lease is not None and self._observer.is_renewal_under_my_id(lease)
        if lease and renewed and not self._store.is_mine(lease) and not self._warned_of_duplicate:
            self._warned_of_duplicate = True
            _log.warning(
                "another process is the leader as node %s; give each process its own node ID",
                self._me,
            )
        self._observer.see(lease, now)
        outdated = self._store.is_outdated(lease)
        self._free_at = self._observer.free_at(self._store.ttl_ms if outdated else 0)

    def _follow(self, lease: LeaderLease) -> None:
        """Accept that another process wrote the newest lease."""
        self._observe(lease, self._clock.elapsed())
        self._stand_down(f"node {lease.owner} holds the lease")
        self._publish(lease)

    def _publish(self, lease: LeaderLease | None) -> None:
        """Publish another process's lease, unless watchers would take it for this node's."""
        self._watch.publish(None if lease is None or lease.owner == self._me else lease)

    async def _write(self, lease: LeaderLease | None) -> None:
        """Write the successor of a lease that is free or belongs to this process."""
        for _ in range(2):
            began = self._clock.elapsed()
            outcome = await self._store.replace(lease, self._me, self._clock.wall_ms())
            lease = outcome.lease
            if isinstance(outcome, Acquired):
                if not self.is_leader():  # A successor's leases may have been deleted meanwhile.
                    await self._store.load_highest_token()
                    if self._store.is_outdated(lease):
                        return
                await self._hold(lease, began)
                return
            if not self._store.is_mine(lease):
                self._follow(lease)
                return
            # An earlier renewal succeeded but its response was lost, so renew that lease.

    async def _hold(self, lease: LeaderLease, began: float) -> None:
        """Hold leadership until the lease expires, counting from the request at `began`."""
        before, self._mine = self._mine, lease
        if began < self._aside_until:  # `release` was called while the write was in flight.
            return
        self._counts["renewed" if self._held_until else "acquired"] += 1
        if before is None or before.token != lease.token:
            _log.info("node %s is the leader with token %s", self._me, lease.token)
        self._holder_pid = os.getpid()
        self._held_until = began + self._config.ttl * (1 - self._config.clock_error)
        if self.is_leader():
            self._watch.publish(lease)
        if lease.seq % _PRUNE_EVERY == 0:
            async with asyncio.timeout(self._config.renew_interval / 2):
                await self._store.prune()

    def _stand_down(self, reason: str) -> None:
        if self._held_until:
            self._held_until = 0.0
            self._counts["lost"] += 1
            self._watch.publish(None)
            _log.warning("node %s is no longer the leader: %s", self._me, reason)


async def _any_of(events: Iterable[asyncio.Event], seconds: float) -> None:
    """Wait until one of the events is set, or for at most `seconds`."""
    tasks = [asyncio.ensure_future(event.wait()) for event in events]
    try:
        await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
