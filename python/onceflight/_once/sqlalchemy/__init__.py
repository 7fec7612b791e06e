"""The SQLAlchemy backend of ``@once``.

``database`` runs onceflight's short transactions on the connection from ``extra``. ``session`` adds the mark to the
commits of the view's session. ``work`` connects the two.
"""
