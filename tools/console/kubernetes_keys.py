"""Fills a store with 50,000 keys that resemble those of Kubernetes. 100 Helm secrets hold about 60% of the bytes."""

import random
from collections.abc import Iterator

import httpx

NAMESPACES = ("payments", "search", "monitoring", "checkout", "ci", "ingress", "kube-system", "staging", "mail", "docs")
RESOURCES = (  # Each row has a resource, its number of keys, their average size, and the number of versions of a key.
    ("secrets", 100, 620_000, 1),
    ("pods", 8000, 1700, 1),
    ("events", 30_000, 330, 1),
    ("replicasets", 5000, 900, 1),
    ("configmaps", 2500, 1300, 1),
    ("deployments", 1200, 900, 2),
    ("endpointslices", 1500, 450, 2),
    ("serviceaccounts", 1500, 150, 1),
    ("leases", 200, 450, 40),
)
BATCH_BYTES = 1 << 20
BATCH_OPERATIONS = 1000


def fill(http: httpx.Client) -> None:
    for batch in _batches(random.Random(1)):
        operations = [{"put": key, "value": "x" * size} for key, size in batch]
        http.post("/v1/batch", json={"operations": operations}).raise_for_status()


def _batches(rng: random.Random) -> Iterator[list[tuple[str, int]]]:
    weights = [1 / rank for rank in range(1, len(NAMESPACES) + 1)]
    for resource, count, size, versions in RESOURCES:
        keys = []
        for number, namespace in enumerate(rng.choices(NAMESPACES, weights, k=count)):
            app = rng.choice(("api", "web", "worker"))
            name = f"sh.helm.release.v1.{app}.v{number + 1}" if resource == "secrets" else f"{app}-{number:05x}"
            keys.append((f"/registry/{resource}/{namespace}/{name}", round(size * rng.uniform(0.6, 1.4))))
        step = min(BATCH_OPERATIONS, BATCH_BYTES // size)
        for _ in range(versions):
            yield from (keys[start : start + step] for start in range(0, count, step))
