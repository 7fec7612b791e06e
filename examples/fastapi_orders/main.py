"""An API that takes orders: `fastapi dev` or `uvicorn main:app`. README.md says what to try."""

import os
import time
import uuid
from typing import Annotated, Iterator

from fastapi import Depends, FastAPI, HTTPException
from fastapi.security import HTTPBasic, HTTPBasicCredentials
from pydantic import BaseModel
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from onceflight.fastapi import IdempotencyMiddleware, once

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
    receipt: Mapped[str]


Base.metadata.create_all(engine)


class Wanted(BaseModel):
    article: str
    card: str


def get_session() -> Iterator[Session]:
    with Session(engine) as session:
        yield session


def get_current_user(credentials: Annotated[HTTPBasicCredentials, Depends(HTTPBasic())]) -> str:
    if credentials.password != "tea":
        raise HTTPException(401)
    return credentials.username


@app.post("/orders", status_code=201)
@once(atomic=True)  # the order is final with its answer
def order(
    wanted: Wanted,
    user: Annotated[str, Depends(get_current_user)],
    session: Annotated[Session, Depends(get_session)],
) -> dict[str, object]:
    try:
        receipt = charge(wanted.card, f"{wanted.article} for {user}")
    except Declined as error:
        raise HTTPException(402, str(error)) from error
    order = Order(customer=user, article=wanted.article, receipt=receipt)
    session.add(order)
    session.commit()
    return {"order": order.id, "receipt": receipt}


class Declined(Exception):
    pass


def charge(card: str, what: str) -> str:
    """Stands for the payment provider. It keeps no accounts, only a list of what it was asked for."""
    if card.startswith("0"):
        raise Declined("Your bank has declined this card.")
    receipt = str(uuid.uuid4())
    with open(os.environ.get("SHOP_CHARGES", "charges.txt"), "a") as charges:
        charges.write(f"{what} {receipt}\n")
    time.sleep(float(os.environ.get("SHOP_BANK_SECONDS", "1")))
    return receipt
