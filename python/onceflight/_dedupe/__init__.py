"""The inside of ``@dedupe``, which stands on the table.

| file | |
|-|-|
| ``scope`` | the name of a function in the table |
| ``arguments`` | the default key |
| ``protocols`` | the static types of decorated functions |
| ``moves`` | tells when a function's results lie under the name of another module |
| ``owners`` | keeps the methods of two objects apart |
| ``generators`` | the callers of a generator read one stream |
| ``foreground`` | the readers of a stream run its generator themselves |
| ``renew`` | ``renew`` and ``forget`` |
"""
