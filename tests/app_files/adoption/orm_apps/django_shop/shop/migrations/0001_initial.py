"""Create vendors and their products."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    # With auth installed, `migrate` also writes content types and permissions for each model.
    dependencies = (("auth", "0012_alter_user_first_name_max_length"),)

    operations = (
        migrations.CreateModel(
            "Vendor", [("id", models.BigAutoField(primary_key=True)), ("name", models.CharField(max_length=100))]
        ),
        migrations.CreateModel(
            "Product",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("sku", models.CharField(max_length=20)),
                ("name", models.CharField(max_length=100)),
                ("price", models.IntegerField()),
                ("note", models.CharField(max_length=100, null=True)),
                ("maker", models.ForeignKey("shop.vendor", models.CASCADE)),
            ],
        ),
    )
