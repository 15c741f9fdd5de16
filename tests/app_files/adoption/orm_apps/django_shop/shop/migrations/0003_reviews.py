"""Rename a model, add a model and a unique constraint, and remove a column."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("shop", "0002_cents"),)

    operations = (
        migrations.RenameModel("Vendor", "Supplier"),
        migrations.CreateModel(
            "Review",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("text", models.CharField(max_length=100)),
                ("product", models.ForeignKey("shop.product", models.CASCADE)),
            ],
        ),
        migrations.AddConstraint("product", models.UniqueConstraint(fields=["sku"], name="unique_sku")),
        migrations.RemoveField("product", "note"),
    )
