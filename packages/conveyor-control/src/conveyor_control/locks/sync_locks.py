"""`SyncLocks`: named locks for synchronous programs."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Self

from conveyor_control.locks.contender import LockHolder
from conveyor_control.locks.held_lock import HeldLock
from conveyor_control.locks.named_locks import Locks
from conveyor_control.store.base import ControlStore
from conveyor_raft.support.loop_thread import LoopClosed, LoopThread


class SyncLocks:
    """`Locks` with blocking methods that any thread can call. A background thread renews them.

    ```python
    locks = SyncLocks("/shared/cluster")
    with locks.lock("invoices") as lock:
        send_invoices(lock.token)
    ```

    Each process opens the store on first use, so you can create this object before a fork.

    Args:
        store: A URL for `open_store`, or a function that creates a store.
        ttl: See `Locks`.
        owner: See `Locks`.
    """

    def __init__(
        self,
        store: str | os.PathLike[str] | Callable[[], ControlStore],
        *,
        ttl: float = 10.0,
        owner: str | None = None,
    ) -> None:
        self._new_locks = lambda: Locks(store() if callable(store) else store, ttl=ttl, owner=owner)
        # Both are by process ID, because neither a thread nor a held mutex survives a fork.
        self._opened: dict[int, tuple[LoopThread, Locks]] = {}
        self._mutexes: dict[int, threading.Lock] = {}

    @contextmanager
    def lock(self, name: str, *, timeout: float | None = None) -> Iterator[HeldLock]:
        """Hold a lock during a `with` block. See `Locks.acquire`.

        Raises:
            LockLost: The lock was lost during the block. A thread cannot be interrupted, so this
                is raised at the end; call `check()` on the lock to find out sooner.
        """
        thread, locks = self._open()
        held = thread.run(locks.acquire(name, timeout=timeout))
        try:
            yield held
            held.check()
        finally:
            if not thread.forked:
                with suppress(LoopClosed):
                    thread.run(held.release())

    def holder(self, name: str) -> LockHolder | None:
        """Return a lock's holder, or None. See `Locks.holder`."""
        thread, locks = self._open()
        return thread.run(locks.holder(name))

    def close(self) -> None:
        """Stop the background thread. Locks that are still held expire."""
        if opened := self._opened.pop(os.getpid(), None):
            opened[0].close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def _open(self) -> tuple[LoopThread, Locks]:
        pid = os.getpid()
        with self._mutexes.setdefault(pid, threading.Lock()):
            if pid not in self._opened:
                thread = LoopThread("SyncLocks")
                try:
                    self._opened[pid] = thread, thread.call(self._new_locks)
                except BaseException:
                    thread.close()
                    raise
            return self._opened[pid]
