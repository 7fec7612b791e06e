from django.db import models

from . import bank

PRICE = 2500


class Order(models.Model):
    books = models.PositiveIntegerField()
    email = models.EmailField()

    @property
    def amount(self) -> int:
        return int(self.books * PRICE)

    def record(self, charge: bank.Charge) -> None:
        if charge.amount != self.amount:
            raise ValueError(f"{charge.receipt} has the wrong amount. Refund it")
        self.payments.create(receipt=charge.receipt)


class Payment(models.Model):
    order = models.ForeignKey(Order, models.PROTECT, related_name="payments")
    receipt = models.CharField(max_length=40)
