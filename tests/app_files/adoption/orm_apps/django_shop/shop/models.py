"""The models of the shop app at version 3."""

from django.db import models


class Supplier(models.Model):
    name = models.CharField(max_length=100)


class Product(models.Model):
    sku = models.CharField(max_length=20)
    title = models.CharField(max_length=100)
    price = models.IntegerField()
    stock = models.IntegerField(default=1)
    maker = models.ForeignKey(Supplier, on_delete=models.CASCADE)

    class Meta:
        constraints = (models.UniqueConstraint(fields=["sku"], name="unique_sku"),)


class Review(models.Model):
    text = models.CharField(max_length=100)
    product = models.ForeignKey(Product, on_delete=models.CASCADE)
