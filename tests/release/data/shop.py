"""A Django application whose rows refer to uploaded files.

    shop.py write    adds orders with their uploads, and deletes all but the newest
    shop.py drop     drops its table

An upload is stored before its row and deleted after it, so every row has its upload only if the database and the files
are consistent. The writer logs the state that it finds at startup, and the number of each order, to /log/orders.
"""

import json
import os
import signal
import sys
import time

import django
from django.conf import settings
from django.core.files.base import ContentFile
from django.db import Error, connection, models

KEPT = 20

database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": "postgres"}
settings.configure(DATABASES={"default": database}, MEDIA_ROOT="/uploads", TIME_ZONE="UTC")
django.setup()


class Order(models.Model):
    number = models.IntegerField(primary_key=True)
    upload = models.FileField()

    class Meta:
        app_label = "shop"


def content(number):
    return f"order {number}\n".encode() * 1000


def has_upload(order):
    try:
        with order.upload.open("rb") as upload:
            return upload.read() == content(order.number)
    except FileNotFoundError:
        return False


def newest():
    return Order.objects.aggregate(newest=models.Max("number"))["newest"] or 0


def check():
    if Order._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(Order)
    return {"newest": newest(), "lacking": [order.number for order in Order.objects.all() if not has_upload(order)]}


def add_order():
    number = newest() + 1
    Order(number=number).upload.save(str(number), ContentFile(content(number)))
    for old in Order.objects.filter(number__lte=number - KEPT):
        old.delete()
        old.upload.delete(save=False)
    return number


def write():
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    log = open("/log/orders", "a", buffering=1)
    step = check
    while True:
        try:
            log.write(json.dumps(step()) + "\n")
            step = add_order
        except Error:
            connection.close()
        time.sleep(0.05)


if sys.argv[1] == "write":
    write()
else:
    with connection.schema_editor() as editor:
        editor.delete_model(Order)
