"""A Flask shop with logins, for test_browser_flask.py.

Each order is a row in the database, and each charge is a line in a file.
"""

import os
import time
from pathlib import Path

from flask import Flask, redirect, render_template_string, request, session
from flask_login import LoginManager, UserMixin, current_user, login_required, login_user, logout_user
from flask_sqlalchemy import SQLAlchemy

from onceflight.flask import Idempotency, NothingHappened, once

CHARGES = Path(os.environ["SHOP_CHARGES"])

app = Flask(__name__)
app.config.from_mapping(SECRET_KEY="of a test", SQLALCHEMY_DATABASE_URI=os.environ["SHOP_DATABASE"])
db = SQLAlchemy(app)
Idempotency(app)
manager = LoginManager(app)
manager.login_view = "login"


class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    customer = db.Column(db.String)


@manager.user_loader
class User(UserMixin):
    def __init__(self, name):
        self.id = name


with app.app_context():
    db.create_all()

PAGE = """<!doctype html><title>Shop</title><p>Hello {{ current_user.id }}. {{ text }}</p>
<form method="post">{{ idempotency_key() }}<input name="{{ field }}"><button>Send</button></form>"""


def page(text, field):
    return render_template_string(PAGE, text=text, field=field)


@app.route("/login", methods=["GET", "POST"])
def login():
    if request.method == "POST":
        login_user(User(request.form["name"]))
        session.permanent = "remember" in request.args
        session["cart"] = "a lamp"
        return redirect("/")
    return page("Who are you?", "name")


@app.get("/logout")
def logout():
    logout_user()
    session.clear()
    return redirect("/login")


@app.get("/")
@login_required
def form():
    return page("Your card?", "card")


def charge(card):
    """Returns whether the card was charged, once the test lets the bank respond."""
    is_accepted = card != "0000"
    if is_accepted:
        with CHARGES.open("a") as charges:
            charges.write(f"{current_user.id} {card}\n")
    CHARGES.with_name("bank-was-called").touch()
    time.sleep(float(os.environ["SHOP_BANK_SECONDS"]))
    while not CHARGES.with_name("bank-may-respond").exists():
        time.sleep(0.01)
    if card == "8888":
        raise TimeoutError
    return is_accepted


@app.post("/")
@login_required
@once
def order():
    if not charge(request.form["card"]):
        raise NothingHappened(page("This card was declined. Another one?", "card"))
    db.session.add(Order(customer=current_user.id))
    db.session.commit()
    session.pop("cart", None)
    return redirect(f"/orders/{Order.query.count()}")


@app.get("/orders/<int:number>")
@login_required
def show(number):
    order = db.get_or_404(Order, number)
    return f"Order {number} of {order.customer}. Your cart holds {session.get('cart', 'nothing')}."
