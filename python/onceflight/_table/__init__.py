"""The implementation of ``Table`` and ``AsyncTable`` on top of the native table.

Each call passes a ``Grant`` to the native ``begin``. The grant is a reusable object that receives and owns the
resulting lead or response. If another caller leads, a thread waits in ``thread_waits``, and a task in ``event_pump`` or
``trio``. ``begin`` then returns the lead or the response. In ``run``, a leader also calls the function and settles with
its result. In memory, the library stores only a handle, and ``_objects`` holds the result under that handle. A store
receives the bytes that ``_records`` writes. ``over_store`` lists the outcome for each caller.

| a grant's ``state`` | it owns | dropping it |
|-|-|-|
| ``NOTHING`` | nothing | does nothing |
| ``ASKED`` | a response, or a lead whose work has not started | frees the response; cancels the lead |
| ``STARTED`` | a lead whose work may have begun | abandons the lead |
| ``DONE`` | a lead whose response was too large | completes the lead without a response |

Results are held outside the native table, because the library's threads must not call Python during interpreter
shutdown. Deadlock detection covers only cycles of waits for keys: finding other deadlocks would require a traversal of
the whole process, which would stall an event loop.
"""
