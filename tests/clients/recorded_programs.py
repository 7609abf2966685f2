"""For the benchmark: uses one library as an application would, so that its requests can be recorded.

usage: recorded_programs.py NAME PORT ROUNDS
"""
import random
import sys
import types

NAME, PORT, ROUNDS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
URL = f"redis://127.0.0.1:{PORT}"
random.seed(1)
WORDS = ["".join(random.choices("etaoinshrdlu", k=random.randint(4, 9))) for _ in range(400)]


def text(count):
    return " ".join(random.choices(WORDS, weights=[1 / rank for rank in range(1, 401)], k=count))


def cacheops():
    """A shop: cached queries of Django, and one save in ten pages, which invalidates some."""
    import django
    from django.conf import settings

    sys.modules["shop"] = shop = types.ModuleType("shop")
    shop.__path__ = ["."]
    settings.configure(
        INSTALLED_APPS=["cacheops", "shop"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=URL,
        CACHEOPS={"shop.*": {"ops": "all", "timeout": 900}},
    )
    django.setup()
    from django.db import connection, models

    fields = {"shelf": models.IntegerField(), "about": models.TextField()}
    meta = type("Meta", (), {"app_label": "shop"})
    item = shop.Item = type("Item", (models.Model,), {**fields, "__module__": "shop", "Meta": meta})
    with connection.schema_editor() as editor:
        editor.create_model(item)
    items = [item.objects.create(shelf=number % 5, about=text(40)) for number in range(100)]
    for page in range(ROUNDS):
        shown = item.objects.get(pk=random.choice(items).pk)
        list(item.objects.filter(shelf=shown.shelf))
        item.objects.filter(shelf=shown.shelf).count()
        if page % 10 == 0:
            shown.save()


def dramatiq():
    """Jobs are sent, and four threads work them off."""
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=URL)

    @dramatiq.actor(broker=broker)
    def mail(body):
        pass

    for _ in range(ROUNDS):
        mail.send(text(20))
    worker = dramatiq.Worker(broker, worker_threads=4, worker_timeout=50)
    worker.start()
    broker.join(mail.queue_name)
    worker.stop()


def arq():
    """Jobs with results. Each is claimed in a transaction with WATCH."""
    import asyncio

    from arq import connections, worker

    async def mail(context, body):
        return len(body)

    async def main():
        pool = await connections.create_pool(connections.RedisSettings.from_dsn(URL))
        for _ in range(ROUNDS // 2):
            await pool.enqueue_job("mail", text(20))
        jobs = [worker.func(mail, name="mail")]
        await worker.Worker(jobs, redis_pool=pool, burst=True, poll_delay=0.01, handle_signals=False).main()

    asyncio.run(main())


def limits():
    """The rate limiter behind Flask-Limiter: fifty users and three strategies. Some users exceed their limit."""
    from limits import parse, storage, strategies

    store, limit = storage.storage_from_string(URL), parse("20/hour")
    limiters = {name: strategy(store) for name, strategy in strategies.STRATEGIES.items()}
    for _ in range(ROUNDS):
        user = str(int(50 * random.random() ** 2))
        for name, limiter in limiters.items():
            limiter.hit(limit, name, user)


def bitmapist():
    """Events of 200,000 users in bitmaps, and now and then a report of those who came back."""
    from datetime import datetime, timedelta

    import bitmapist

    bitmapist.setup_redis("default", "127.0.0.1", PORT)
    days = [datetime(2026, 1, 5) + timedelta(days=day) for day in range(7)]
    for event in range(ROUNDS):
        bitmapist.mark_event("active", random.randrange(200_000), now=random.choice(days))
        if event % 100 == 19:
            active = [bitmapist.DayEvents.from_date("active", day) for day in days]
            for later in active[1:]:
                len(active[0] & later)
            bitmapist.delete_runtime_bitop_keys()


def walrus():
    """A search index and an index for completion, which are built and queried."""
    import walrus

    database = walrus.Database(port=PORT)
    index, titles = database.Index("articles"), database.autocomplete()
    for article in range(ROUNDS // 20):
        index.add(str(article), text(30))
        titles.store(article, text(2))
    for _ in range(ROUNDS // 10):
        index.search(" OR ".join(text(2).split()))
        list(titles.search(text(1)[:3], limit=5))


globals()[NAME]()
