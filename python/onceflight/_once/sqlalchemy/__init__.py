"""The SQLAlchemy backend of ``@once``.

``database`` runs onceflight's short transactions on a ``dedicated_connection``, in the order of ``turns``. ``session``
adds the lead's marker row (see ``_once``) to the commits of the view's session. ``work`` connects the two. In a
repeatable or atomic view, ``deferred_commits`` delays those commits, and ``listeners`` hides that from the
application's listeners.
"""
