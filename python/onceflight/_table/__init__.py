"""The inside of ``Table`` and ``AsyncTable``, over the C library's table.

A call takes a ``Grant``, which owns what the library hands out, and begins its key. If another caller leads, it waits:
a thread in ``Table._wait``, a task in ``pump`` or ``trio``. ``begin`` then returns the lead or the response. ``run``
goes on: a leader calls the function, and settles with its result. In memory the library keeps only the lead's number,
and ``_objects`` has the result under that number. A store gets the bytes of ``_records``.
The head of ``run`` says what each caller gets.

| a grant's ``state`` | it owns | dropping it |
|-|-|-|
| ``NOTHING`` | nothing | does nothing |
| ``ASKED`` | a response, or a lead without any effect | frees the response; cancels the lead |
| ``STARTED`` | a lead whose work may have begun | abandons the lead |
| ``DONE`` | a lead whose response was too large | completes the lead without a response |

Results stand beside the table, since no thread of the library may call Python while the interpreter ends. Only rings of
waits for keys are refused: finding other deadlocks takes a walk through the process, which would stop an event loop.

| file | |
|-|-|
| ``base`` | a table in one process: it opens on first use, and anew after a fork |
| ``run`` | the steps of ``run``, which ``Table._follow`` and ``AsyncTable._follow`` carry out |
| ``many``, ``one_at_a_time`` | these calls, made of ``run``'s steps and of ``begin`` |
| ``cache`` | ``get``, ``insert`` and ``clear`` |
| ``native_cache`` | the native entries that stand for Python objects |
| ``stale`` | results that are renewed while callers get the old one |
| ``background`` | the threads and tasks that refresh them |
| ``open_transaction`` | ``run`` within a transaction of Django's |
| ``pump``, ``trio``, ``aside`` | how tasks wait: in asyncio, in Trio, and for a call that blocks |
| ``waits`` | refuses a wait that can't end, and logs a long one |
| ``events`` | logs what a store does between calls |
"""
