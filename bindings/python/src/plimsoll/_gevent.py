"""Lets the other greenlets run while a call of the blocking API waits. The native module imports this if gevent is loaded."""

import itertools
import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import TypeVar

from gevent import getcurrent
from gevent._hub_local import get_hub_if_exists
from gevent.event import Event

from . import _native
from ._threads import is_uwsgi_master, start_thread

_T = TypeVar("_T")
_tickets = itertools.count()
_waiting: dict[int, Callable[[], object]] = {}


@cache
def _inbox_of(process: int) -> _native.Inbox:
    inbox = _native.Inbox()

    def dispatch() -> None:
        for ticket in inbox.take():
            # The call or its loop may have ended.
            with suppress(KeyError, ValueError):
                _waiting[ticket]()

    start_thread(dispatch)
    return inbox


def wait(call: "_native.Call[_T]") -> _T:
    hub = get_hub_if_exists()
    if hub is None or getcurrent() is hub or is_uwsgi_master():
        return call.block()
    ticket, woken = next(_tickets), Event()
    _waiting[ticket] = partial(hub.loop.run_callback_threadsafe, woken.set)
    try:
        while not (done := call.poll(_inbox_of(os.getpid()), ticket)):
            # Without a timer, the hub would take this wait for a deadlock.
            woken.wait(60)
            woken.clear()
        return done[0]
    finally:
        del _waiting[ticket]
        call.cancel()
