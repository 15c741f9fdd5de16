"""Add a column with a default, rename a column, and convert prices to cents."""

from django.db import migrations, models


def to_cents(apps, _editor):
    apps.get_model("shop", "Product").objects.update(price=models.F("price") * 100)


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_initial"),)

    operations = (
        migrations.AddField("product", "stock", models.IntegerField(default=1)),
        migrations.RenameField("product", "name", "title"),
        migrations.RunPython(to_cents),
    )
