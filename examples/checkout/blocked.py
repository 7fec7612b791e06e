"""A shop whose payment provider has no idempotency keys, and always times out. docs/payments/checkout.md runs it."""

from typing import Optional

import click
from flask import Flask, request
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import Mapped, mapped_column

from onceflight.flask import Idempotency, once
from onceflight.sqlalchemy import decide, unknown_outcomes

app = Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:///blocked.db"
db = SQLAlchemy(app)
Idempotency(app)


class Order(db.Model):
    id: Mapped[int] = mapped_column(primary_key=True)
    receipt: Mapped[Optional[str]]


with app.app_context():
    db.create_all()
    db.session.merge(Order(id=7))
    db.session.commit()


def charge(card: str) -> str:
    raise TimeoutError("the bank did not respond")


@app.post("/orders/<int:order>/pay")
@once(lock="order {order}")
def pay(order: int) -> str:
    found = db.get_or_404(Order, order)
    if found.receipt is None:
        found.receipt = charge(request.form["card"])
        db.session.commit()
    return f"paid, receipt {found.receipt}\n"


@app.cli.command("list")
def list_blocked() -> None:
    for outcome in unknown_outcomes(db.session):
        print(outcome.reference, outcome.key, outcome.request, outcome.since, sep=" | ")


@app.cli.command()
@click.argument("order", type=int)
@click.option("--receipt", help="The receipt, if the bank has charged the card.")
def resolve(order: int, receipt: Optional[str]) -> None:
    if receipt:
        db.get_or_404(Order, order).receipt = receipt
    print("released:", decide(db.session, f"order {order}", happened=bool(receipt)))
    db.session.commit()
