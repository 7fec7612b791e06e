"""An API that creates and charges each order once. Start it with `uvicorn main:app`; README.md has sample requests."""

import os
from typing import Annotated, Any, Iterator, Optional

import bank
from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.security import HTTPBasic, HTTPBasicCredentials
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from onceflight.fastapi import IdempotencyMiddleware, once, provider_key

PRICE = 2500

engine = create_engine(os.environ.get("DATABASE_URL", "sqlite:///orders.db"))
app = FastAPI()
app.add_middleware(IdempotencyMiddleware)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    article: Mapped[str]
    receipt: Mapped[Optional[str]]

    @property
    def amount(self) -> int:
        return PRICE

    def record(self, charge: bank.Charge) -> None:
        if charge.amount != self.amount:
            raise ValueError(f"{charge.receipt} has the wrong amount. Refund it")
        self.receipt = charge.receipt


Base.metadata.create_all(engine)


class NewOrder(BaseModel):
    article: str


class Payment(BaseModel):
    card: str


def get_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def get_current_user(credentials: Annotated[HTTPBasicCredentials, Depends(HTTPBasic())]) -> str:
    if credentials.password != "tea":
        raise HTTPException(401)
    return credentials.username


CurrentUser = Annotated[str, Depends(get_current_user)]
SessionDep = Annotated[Session, Depends(get_session)]


@app.post("/orders", status_code=201)
@once(repeatable=True)
def create(new_order: NewOrder, user: CurrentUser, session: SessionDep) -> dict[str, int]:
    order = Order(customer=user, article=new_order.article)
    session.add(order)
    session.commit()
    return {"order": order.id}


def charge_once(request: Request, order: Order, card: str) -> bank.Charge:
    """Returns the order's charge. An earlier attempt whose response was lost may already have made it."""
    reference, key = f"order {order.id}", provider_key(request)
    try:
        return bank.find(reference) or bank.charge(reference, order.amount, card, idempotency_key=key)
    except (bank.KeyReused, bank.Failed) as error:
        # The bank has finished with this key, possibly just after the first look-up.
        if charge := bank.find(reference):
            return charge
        raise bank.Declined("We could not confirm your payment. Please try again.") from error


@app.post("/orders/{order}/pay")
@once(lock="order {order}", repeatable=True)
def pay(order: int, payment: Payment, request: Request, user: CurrentUser, session: SessionDep) -> dict[str, Any]:
    # `lock=` excludes only other views. The row lock also excludes a job that changes the order, except on SQLite.
    found = session.get(Order, order, with_for_update=True, populate_existing=True)
    if found is None or found.customer != user:
        raise HTTPException(404)
    if found.receipt is None:
        try:
            found.record(charge_once(request, found, payment.card))
        except bank.Declined as error:
            raise HTTPException(402, str(error)) from error
        except bank.KeyInUse as error:
            raise HTTPException(503, "The payment is still being processed.", {"Retry-After": "1"}) from error
        session.commit()
    return {"receipt": found.receipt}
