"""Walrus: a consumer group with large batches, claims and a blocked reader; models with secondary indexes."""

import time
from concurrent.futures import ThreadPoolExecutor

import walrus
from common import PATIENCE, URLS, equal

EVENTS = 1000
# Walrus expects the replies of RESP2.
databases = [walrus.Database.from_url(url, protocol=2) for url in URLS]
groups = [database.consumer_group("billing", ["orders"], f"c{number}") for number, database in enumerate(databases)]
groups[0].create(mkstream=True)
first, second, third = (group.orders for group in groups)

with databases[0].pipeline(transaction=False) as pipeline:
    for number in range(EVENTS):
        pipeline.xadd("orders", {"number": number, "text": "x" * 200})
    ids = pipeline.execute()
batch = [entry for entry, _ in first.read(count=400)]
equal((len(batch), batch), (400, ids[:400]))
equal([int(fields[b"number"]) for _, fields in second.read()], list(range(400, EVENTS)))
equal(second.ack(*ids[400:]), EVENTS - 400)

# The first consumer never acknowledges, and the third takes over.
equal([pending["message_id"] for pending in third.pending()], ids[:400])
equal([entry for entry, _ in third.claim(*ids[:100])], ids[:100])
equal([entry for entry, _ in third.autoclaim("c2", 0, ids[100], count=300)[1]], ids[100:400])
equal({info["name"]: info["pending"] for info in third.consumers_info()}, {b"c0": 0, b"c1": 0, b"c2": 400})
equal((third.ack(*ids[:400]), third.pending()), (400, []))

with ThreadPoolExecutor(1) as pool:
    reader = pool.submit(second.read, block=4000)
    time.sleep(0.1)
    last = first.add({"number": EVENTS})
    equal(reader.result(PATIENCE), [(last, {b"number": b"1000"})])
equal((first.trim(10, approximate=False), len(first)), (EVENTS - 9, 10))


class Customer(walrus.Model):
    __database__ = databases[0]
    # The tag keeps the indexes, which queries intersect, together in a cluster.
    __namespace__ = "{shop}"
    name = walrus.TextField(primary_key=True)
    city = walrus.TextField(index=True)
    age = walrus.IntegerField(index=True)


for age in range(40):
    Customer.create(name=f"n{age}", city=["Oslo", "Rome"][age % 2], age=age)
Customer.load("n33").delete()
found = Customer.query((Customer.city == "Rome") & (Customer.age >= 30), order_by=Customer.age.desc())
equal([customer.age for customer in found], [39, 37, 35, 31])
