"""The implementation of ``@dedupe`` on top of the table.

| modules | job |
|-|-|
| ``arguments``, ``owners``, ``scope`` | derive a call's key from its arguments, its instance and its function |
| ``spellings`` | separates the calls that spell out a default value, if a wrapper may supply another |
| ``generations`` | lets ``forget`` reach all spellings in a store |
| ``secret_keys`` | stores a key that contains a secret as its digest |
| ``module_check`` | warns when a store holds a function's results under another module's name |
| ``call``, ``container_copies`` | protect a result from arguments that change while the work runs |
| ``fast_path`` | finds a fresh result without calling the library |
| ``generators``, ``foreground`` | share a generator's items, in the background or on a reader's thread |
| ``transactions`` | finds the database session that ties a generator to its caller |
| ``exit_handlers`` | orders the wait for a stream among the program's exit handlers |
| ``renew``, ``clear`` | implement ``renew`` and ``cache_clear`` |
| ``protocols`` | declares the static types of decorated functions |
"""
