"""Works around a crash of CPython 3.11."""


def create_instance_dict(instance: object) -> None:
    """Creates the ``__dict__`` of an object before threads share that object.

    CPython 3.11 creates the dict on its first access, and may collect garbage meanwhile. If another thread accesses it
    during that collection, two dicts own the same memory, and the interpreter crashes later.
    """
    vars(instance)
