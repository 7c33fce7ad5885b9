"""A thread for each OpenGL context, so that our environments can live inside another program.

A context is current in one thread. In the caller's, ours would displace that of dm_control, which assumes that its own
stays current, and lose its textures whenever a `mujoco.Renderer` closes. No other thread could use it, either.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, TypeVar

from common.cli import UserError

Result = TypeVar("Result")


class RenderThread:
    """It ends at `stop()`, or when this object is dropped, and then runs the callbacks in `cleanup`."""

    def __init__(self) -> None:
        self.cleanup = contextlib.ExitStack()
        self.jobs: SimpleQueue[Any] = SimpleQueue()
        # An executor's threads would be gone before the exit handlers run.
        self.thread = threading.Thread(target=work, args=(self.jobs, self.cleanup), name="OpenGL", daemon=True)
        self.thread.start()
        self.stop = weakref.finalize(self, stop, self.jobs, self.thread)

    def call(self, function: Callable[[], Result]) -> Result:
        if not self.thread.is_alive():
            raise UserError("An environment that has been reset does not survive a fork; make it in the new process")
        future: Future[Result] = Future()
        self.jobs.put((function, future))
        return future.result()


def work(jobs: SimpleQueue[Any], cleanup: contextlib.ExitStack) -> None:
    with contextlib.suppress(Exception), cleanup:  # at exit, another library may have shut OpenGL down already
        while job := jobs.get():
            try:
                job[1].set_result(job[0]())
            except BaseException as error:
                job[1].set_exception(error)
            del job  # it refers to the environment


def stop(jobs: SimpleQueue[Any], thread: threading.Thread) -> None:
    jobs.put(None)
    if thread is not threading.current_thread():  # which may have held the last reference
        thread.join()
