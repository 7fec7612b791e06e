"""An API that creates and charges each order once. Start it with `uvicorn main:app`; README.md has sample requests."""

import os
from typing import Annotated, Iterator, Optional

import bank
from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.security import HTTPBasic, HTTPBasicCredentials
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from onceflight.fastapi import IdempotencyMiddleware, once, provider_key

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


@app.post("/orders/{order}/pay")
@once(lock="order {order}", repeatable=True)
def pay(order: int, payment: Payment, request: Request, user: CurrentUser, session: SessionDep) -> dict[str, str]:
    found = session.get(Order, order)
    if found is None or found.customer != user:
        raise HTTPException(404)
    if found.receipt is None:
        try:
            found.receipt = bank.charge(payment.card, f"order {order}", idempotency_key=provider_key(request))
        except bank.Declined as error:
            raise HTTPException(402, str(error)) from error
        session.commit()
    return {"receipt": found.receipt}
