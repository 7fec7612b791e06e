"""The site's tables."""

from django.contrib.auth.base_user import AbstractBaseUser
from django.db import models


class Customer(AbstractBaseUser):
    USERNAME_FIELD = "name"
    name = models.CharField(max_length=40, unique=True, default="ada")
    coins = models.IntegerField(default=1)


class Show(models.Model):
    free_seats = models.IntegerField(default=1)


class Ticket(models.Model):
    seat = models.IntegerField(null=True, unique=True)


class Note(models.Model):
    text = models.CharField(max_length=40, unique=True)
