"""The two clients share their logic through generators. This keeps their thin wrappers alike as well."""

import inspect

import pytest

from oarlock.client import aio, aio_leases, sync, sync_leases


def parameters_by_method(cls: type) -> dict[str, list[tuple[object, ...]]]:
    methods = inspect.getmembers(cls, inspect.isfunction)
    return {
        name: [(one.name, one.kind, one.default) for one in inspect.signature(method).parameters.values()]
        for name, method in methods
        if not name.startswith("_") or name == "__init__"
    }


@pytest.mark.parametrize(
    ("blocking", "awaitable"),
    [
        (sync.Client, aio.AsyncClient),
        (sync_leases.Lease, aio_leases.Lease),
        (sync_leases.Lock, aio_leases.Lock),
        (sync_leases.Term, aio_leases.Term),
    ],
)
def test_both_clients_have_the_same_methods_and_parameters(blocking: type, awaitable: type) -> None:
    assert parameters_by_method(blocking) == parameters_by_method(awaitable)


async def test_in_operator_on_an_async_transaction_raises_instead_of_looping() -> None:
    async with aio.AsyncClient("http://127.0.0.1:1") as client:
        with pytest.raises(TypeError, match=r"await transaction\.get"):
            assert "key" in aio.Transaction(client)
