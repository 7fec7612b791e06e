"""A ticket shop that creates and charges each order once. Start it with `flask run`; README.md has instructions."""

import bank
from flask import Flask, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from onceflight.flask import Idempotency, once, provider_key

PRICE = 2500


class Base(DeclarativeBase):
    pass


app = Flask(__name__)
app.config.from_mapping(SECRET_KEY="only for this example", SQLALCHEMY_DATABASE_URI="sqlite:///tickets.db")
app.config.from_prefixed_env()
db = SQLAlchemy(app, model_class=Base)
Idempotency(app)


class Order(db.Model):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    tickets: Mapped[int]
    receipt: Mapped[str | None]

    @property
    def amount(self) -> int:
        return self.tickets * PRICE

    def record(self, charge: bank.Charge) -> None:
        if charge.amount != self.amount:
            raise ValueError(f"{charge.receipt} has the wrong amount. Refund it")
        self.receipt = charge.receipt


with app.app_context():
    db.create_all()


@app.get("/")
def form() -> ResponseReturnValue:
    return render_template("form.html")


@app.post("/")
@once(repeatable=True)
def order() -> ResponseReturnValue:
    order = Order(tickets=request.form.get("tickets", 1, type=int))
    db.session.add(order)
    db.session.commit()
    return redirect(url_for("show", order=order.id))


@app.get("/orders/<int:order>")
def show(order: int) -> ResponseReturnValue:
    return render_template("order.html", order=db.get_or_404(Order, order))


def charge_once(order: Order, card: str) -> bank.Charge:
    """Returns the order's charge. An earlier attempt whose response was lost may already have made it."""
    reference, key = f"order {order.id}", provider_key()
    try:
        return bank.find(reference) or bank.charge(reference, order.amount, card, idempotency_key=key)
    except (bank.KeyReused, bank.Failed) as error:
        # The bank has finished with this key, possibly just after the first look-up.
        if charge := bank.find(reference):
            return charge
        raise bank.Declined("We could not confirm your payment. Please try again.") from error


@app.post("/orders/<int:order>/pay")
@once(lock="order {order}", repeatable=True)
def pay(order: int) -> ResponseReturnValue:
    # `lock=` excludes only other views. The row lock also excludes a job that changes the order, except on SQLite.
    found = db.get_or_404(Order, order, with_for_update=True, populate_existing=True)
    if found.receipt is None:
        try:
            found.record(charge_once(found, request.form["card"]))
            db.session.commit()
        except bank.Declined as error:
            flash(str(error), "error")
        except bank.KeyInUse:  # A redirect would change the provider key.
            return "Your payment is still being processed. Please reload this page.", 503
    return redirect(url_for("show", order=order))
