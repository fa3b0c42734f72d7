"""django-cacheops on SQLite: a repeated query is served from the cache until a write invalidates it."""

from collections.abc import Callable

import django
from common import URLS, equal
from django.conf import settings
from django.db import connection, models, transaction
from django.test.utils import CaptureQueriesContext

settings.configure(
    INSTALLED_APPS=["cacheops", "__main__"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=URLS[0],
    CACHEOPS={"__main__.*": {"ops": "all", "timeout": 600}},
)
django.setup()


class Product(models.Model):
    shelf = models.IntegerField()
    price = models.IntegerField()


def expect(read: Callable[[], object], value: object, queries: int) -> None:
    with CaptureQueriesContext(connection) as executed:
        equal((read(), len(executed)), (value, queries))


def prices(shelf: int) -> list[int]:
    return sorted(product.price for product in Product.objects.filter(shelf=shelf))


def main() -> None:
    from cacheops import cached_as, invalidate_all, invalidate_model

    with connection.schema_editor() as editor:
        editor.create_model(Product)
    products = [Product.objects.create(shelf=number % 2, price=number) for number in range(6)]

    @cached_as(Product.objects.filter(shelf=0), lock=True)
    def total() -> int:
        return sum(product.price for product in Product.objects.nocache().filter(shelf=0))

    for queries in (1, 0):
        expect(lambda: prices(0), [0, 2, 4], queries)
        expect(lambda: prices(1), [1, 3, 5], queries)
        expect(Product.objects.count, 6, queries)
        expect(total, 6, queries)

    products[0].price = 10
    products[0].save()
    expect(lambda: prices(0), [2, 4, 10], 1)
    expect(total, 16, 1)
    expect(lambda: prices(1), [1, 3, 5], 0)

    # One write invalidates many cached queries.
    pages = [Product.objects.filter(shelf=1, price__lt=100 + number) for number in range(300)]
    for queries in (300, 0):
        expect(lambda: {len(page.all()) for page in pages}, {3}, queries)
    with transaction.atomic():
        products[1].delete()
    expect(lambda: {len(page.all()) for page in pages}, {2}, 300)

    for invalidate in (lambda: invalidate_model(Product), invalidate_all):
        expect(lambda: prices(0), [2, 4, 10], 0)
        invalidate()
        expect(lambda: prices(0), [2, 4, 10], 1)


main()
