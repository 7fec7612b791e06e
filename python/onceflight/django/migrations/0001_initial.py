from typing import Any, List, Tuple

from django.db import migrations, models

from ..tables import create
from ..tenants import without_public_schema


def create_tables(_: Any, editor: Any) -> None:
    with without_public_schema():
        create(editor.connection.alias)


class Migration(migrations.Migration):
    initial = True
    dependencies: List[Tuple[str, str]] = []

    operations = [
        # The reverse migration keeps the tables, because other programs may use them.
        migrations.RunPython(create_tables, migrations.RunPython.noop),
        migrations.CreateModel(
            name="UnknownOutcome",
            fields=[
                ("epoch", models.BigIntegerField(primary_key=True, serialize=False)),
                ("scope", models.BinaryField()),
                ("key", models.BinaryField()),
                ("state", models.SmallIntegerField()),
            ],
            options={
                "verbose_name": "request with an unknown outcome",
                "verbose_name_plural": "requests with an unknown outcome",
                "db_table": "onceflight_records",
                "managed": False,
            },
        ),
    ]
