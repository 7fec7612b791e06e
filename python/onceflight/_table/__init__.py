"""The inside of ``Table`` and ``AsyncTable``, over the C library's table.

| file | |
|-|-|
| ``base`` | what a table has in one process |
| ``run``, ``many``, ``one_at_a_time`` | these calls, once for threads and tasks |
| ``stale``, ``streams`` | results that are renewed; results that are read as they come |
| ``pump``, ``trio``, ``aside`` | how tasks wait: in asyncio, in Trio, and for a call that blocks |
| ``waits`` | refuses a wait that can't end, and logs a long one |
| ``open_transaction`` | ``run`` within a transaction of Django's |
| ``events`` | logs what a store does between calls |
"""
