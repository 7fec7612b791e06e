"""Tests how SQLAlchemy's rows count towards ``max_completed_bytes``."""

from unittest import mock

from sqlalchemy import create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column
from test_memory_limit import LIMIT, Limits

from onceflight import Table


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "products"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Price(MappedAsDataclass, Base):
    __tablename__ = "prices"
    id: Mapped[int] = mapped_column(primary_key=True)


class Rows(Limits):
    def test_byte_limit_is_enforced(self):
        engine = create_engine("sqlite://")
        self.addCleanup(engine.dispose)
        Base.metadata.create_all(engine)
        with Session(engine) as session, session.begin():
            session.add_all(Product(name=f"tea {number}") for number in range(50))

        def load():
            with Session(engine) as session:
                return session.scalars(select(Product)).all()

        self.assert_limit_holds(load)

    def test_rows_that_the_program_holds_do_not_count(self):
        catalogue = [Product(id=number) for number in range(300)]
        with Table(completed_ttl=3600, max_completed_bytes=LIMIT) as table:
            for first in range(30):
                table.run(first, lambda: catalogue[first : first + 100])
            self.assertEqual(table.stats().completed, 30)

    def test_default_limit_caches_rows_whose_columns_fit(self):
        with mock.patch("onceflight._table.byte_limit.MAX_COMPLETED_BYTES", LIMIT), Table(completed_ttl=3600) as table:
            for kind in (Product, Price):
                rows = table.run(kind.__name__, lambda: [kind(id=number) for number in range(1500)])
                self.assertIs(table.run(kind.__name__, self.fail), rows)
