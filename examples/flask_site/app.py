"""A ticket shop that creates and charges each order once. Start it with `flask run`; README.md has instructions."""

import bank
from flask import Flask, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from onceflight.flask import Idempotency, once, provider_key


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


@app.post("/orders/<int:order>/pay")
@once(lock="order {order}", repeatable=True)
def pay(order: int) -> ResponseReturnValue:
    found = db.get_or_404(Order, order)
    if found.receipt is None:
        try:
            found.receipt = bank.charge(request.form["card"], f"order {order}", idempotency_key=provider_key())
            db.session.commit()
        except bank.Declined as error:
            flash(str(error), "error")
    return redirect(url_for("show", order=order))
