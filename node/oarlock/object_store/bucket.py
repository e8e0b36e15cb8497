"""Implements a store under a prefix of an S3 bucket, or of a container in Azure Blob Storage."""

import asyncio
import atexit
import copy
import hashlib
import html
import random
import re
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import AzureStore, S3Store

from oarlock.object_store.azure_client import ContainerSettings, create_azure_client
from oarlock.object_store.interface import (
    PART_BYTES,
    ChecksumsRejected,
    ObjectExists,
    StoreError,
    StoreUnavailable,
)
from oarlock.object_store.s3_client import BucketSettings, create_s3_client

MAX_PARTS = 9_000  # S3 allows at most 10,000.
PAGE_KEYS = 1000  # the number of keys in a full page of an S3 listing
ABORT_SECONDS = 20.0  # less than the grace period of the Job's Pod
EXIT_SECONDS = 5.0
MAX_ERROR_CHARACTERS = 500
DELETE_RETRY_SECONDS = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8)
_CHECKSUMS: dict[str, Any] = {"checksum_algorithm": "SHA256"}
_NO_RETRIES: dict[str, Any] = {"retry_config": {"max_retries": 0}}
# A proxy's error page can repeat a URL with its SAS signature. The other parts change at each attempt.
_OMITTED = re.compile(r"""sig(=|%3D)[^&\s"'<]+|\nRequestId:[^<]*| in [\d.]+[mµ]?s(, after \d+ retries[^-]*)?(?= - )""")
_BATCH_PART = re.compile(r"Bulk delete request failed for key .*?: (.*) \(code: (\d{3})\)", re.DOTALL)
_AZURE_DENIAL = "Check the account's name and firewall, and the key, or the SAS token's expiry and permissions."
_AZURE_MESSAGES = {  # Azure's own messages for these codes name no likely cause.
    "AuthenticationFailed": _AZURE_DENIAL,
    "AuthorizationFailure": _AZURE_DENIAL,
}


@atexit.register
def _wait_for_native_threads() -> None:
    """Waits until no thread of obstore runs Python code, because Python's shutdown would then abort the process.

    Such a thread delivers a result with `call_soon_threadsafe`. A program can reach its end before that call returns.
    """
    deadline = time.monotonic() + EXIT_SECONDS
    while time.monotonic() < deadline:
        own = {thread.ident for thread in threading.enumerate() if not isinstance(thread, threading._DummyThread)}
        if sys._current_frames().keys() <= own:
            return
        time.sleep(0.001)


@dataclass(slots=True)
class _Features:
    """What the store accepts. Subdirectories share this object, so no rejected header is sent again."""

    checksums: bool
    conditional_writes: bool = True
    is_confirmed: bool = False  # whether an object has been created with these features


class Bucket:
    """The objects under a prefix of a bucket or a container.

    In S3, a failed or canceled upload is aborted, so that it leaves no parts behind. Azure has no such request, and
    deletes the parts after a week.
    """

    def __init__(self, destination: BucketSettings | ContainerSettings, directory: str, environment: Mapping[str, str]):
        create: Callable[..., S3Store | AzureStore]
        if isinstance(destination, BucketSettings):
            self._root = f"s3://{destination.bucket}"
            create, self._features = partial(create_s3_client, destination), _Features(destination.checksums)
        else:
            self._root = f"azure://{destination.account}/{destination.container}"
            create, self._features = partial(create_azure_client, destination), _Features(checksums=False)
        self._prefix = "/".join(filter(None, (destination.prefix.strip("/"), directory)))
        self.location = f"{self._root}/{self._prefix}"
        self._clients = {
            (checksums, retries): create(
                environment, **(_CHECKSUMS if checksums else {}), **({} if retries else _NO_RETRIES)
            )
            for checksums in {False, self._features.checksums}
            for retries in (False, True)
        }
        self._store = create(environment, is_reader=True)  # for every request without a body

    @property
    def _writer(self) -> S3Store | AzureStore:
        return self._clients[self._features.checksums, True]

    def below(self, directory: str) -> Bucket:
        """Returns the store for a subdirectory. It shares this store's connections."""
        inner = copy.copy(self)
        inner._prefix = self._key(directory)
        inner.location = f"{self._root}/{inner._prefix}"
        return inner

    def _key(self, name: str) -> str:
        return f"{self._prefix}/{name}" if self._prefix else name

    async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None:
        """Uploads an object.

        The obstore library aborts an upload only if the iterator that supplies the data raises an error. To abort the
        upload when this call is canceled, the method therefore makes the iterator raise an error.

        If the response to the last request is lost, obstore repeats that request. The store may reject the repetition,
        because the upload is already complete.
        """
        part, source = max(PART_BYTES, -(-size // MAX_PARTS)), _Interruptible(chunks)
        upload = asyncio.ensure_future(
            obstore.put_async(
                self._writer, self._key(name), source, chunk_size=part, max_concurrency=3, use_multipart=True
            )
        )
        try:
            await asyncio.wait([upload])
            upload.result()
        except asyncio.CancelledError:
            source.interrupt()
            with suppress(Exception):
                await asyncio.wait_for(upload, ABORT_SECONDS)
            raise
        except (BaseError, OSError) as error:
            if source.is_exhausted and await self._holds(name, source.size, source.digest.digest()):
                return
            self._check_checksums(error)
            raise self._convert_error(error) from None

    async def _holds(self, name: str, size: int, sha256: bytes) -> bool:
        """Returns True only if the object can be read, and has exactly this content."""
        digest = hashlib.sha256()
        try:
            if await self.size(name) != size:
                return False
            async for part in self.read(name, size):
                await asyncio.to_thread(digest.update, part)
        except StoreError:
            return False
        return digest.digest() == sha256

    def _check_checksums(self, error: Exception) -> None:
        """Raises ChecksumsRejected if the error suggests that the store does not support checksums.

        Later uploads then omit the checksums.
        """
        if self._features.checksums and _parse_error(error).rejects("checksum"):
            self._features.checksums = self._features.is_confirmed = False
            raise ChecksumsRejected(str(self._convert_error(error))) from None

    async def create(self, name: str, data: bytes) -> None:
        """Creates an object.

        It first checks whether the object exists, because some stores reject or ignore conditional writes. After a
        lost response, the object with which a repeated request conflicts may be the result of the first request.
        """
        if await self.size(name) is not None:
            raise ObjectExists(f"{self.location}/{name} already exists")
        try:
            await self._create(name, data)
        except ObjectExists, StoreUnavailable:
            digest = await asyncio.to_thread(hashlib.sha256, data)
            if not await self._holds(name, len(data), digest.digest()):
                raise

    async def _create(self, name: str, data: bytes) -> None:
        try:
            try:
                await self._put(name, data, "create" if self._features.conditional_writes else "overwrite")
            except BaseError as error:
                if not self._features.conditional_writes or not _parse_error(error).rejects(
                    "if-none-match", "conditional"
                ):
                    raise
                await self._put(name, data, "overwrite")
                self._features.conditional_writes = False
            self._features.is_confirmed = True
        except AlreadyExistsError as error:
            # obstore raises this for every HTTP 409, which S3 also sends for a conflict that stored nothing.
            if await self.size(name) is None:
                raise self._convert_error(error) from None
            raise ObjectExists(f"{self.location}/{name} already exists") from None
        except (BaseError, OSError) as error:
            self._check_checksums(error)
            raise self._convert_error(error) from None

    async def replace(self, name: str, data: bytes) -> None:
        try:
            await self._put(name, data, "overwrite")
        except (BaseError, OSError) as error:
            self._check_checksums(error)
            raise self._convert_error(error) from None

    async def _put(self, name: str, data: bytes, mode: Literal["create", "overwrite"]) -> None:
        """obstore repeats a request ten times after HTTP 501, so unconfirmed features are first tried without that."""
        if not self._features.is_confirmed:
            try:
                await obstore.put_async(
                    self._clients[self._features.checksums, False], self._key(name), data, mode=mode
                )
                return
            except BaseError as error:
                if not _parse_error(error).is_transient:
                    raise
        await obstore.put_async(self._writer, self._key(name), data, mode=mode)

    async def size(self, name: str) -> int | None:
        """Returns the object's size.

        It sends a GET request for one byte instead of a HEAD request, because a HEAD response has no body that could
        explain an error.
        """
        try:
            return int((await obstore.get_async(self._store, self._key(name), options={"range": (0, 1)})).meta["size"])
        except (BaseError, OSError) as error:
            if _parse_error(error).no_such_object:
                return None
            # An empty object has no first byte. Azure's emulator reports that with an invalid range.
            if _parse_error(error).status == 416 or '"bytes 0--1/0"' in str(error):
                return 0
            raise self._convert_error(error) from None

    async def read(self, name: str, size: int) -> AsyncIterator[bytes]:
        """Reads the object in parts, with one request each, so that a broken connection affects only one part."""
        try:
            for start in range(0, size, PART_BYTES):
                end = min(size, start + PART_BYTES)
                yield bytes(await obstore.get_range_async(self._store, self._key(name), start=start, end=end))
        except (BaseError, OSError) as error:
            raise self._convert_error(error) from None

    async def walk(self) -> AsyncIterator[tuple[str, int | None]]:
        keys, last = 0, ""
        try:
            async for batch in obstore.list(self._store, self._prefix):
                for item in batch:
                    keys, last = keys + 1, item["path"]
                    if item["path"].startswith(self._key("")):  # Skip the folder marker that some consoles create.
                        yield item["path"].removeprefix(self._key("")), item["size"]
            await self._check_paging(keys, last)
        except (BaseError, OSError) as error:
            raise self._convert_error(error) from None

    async def names(self) -> list[str]:
        return sorted([path async for path, _ in self.walk()])

    async def directories(self) -> list[str]:
        try:
            listed = await obstore.list_with_delimiter_async(self._store, self._prefix)
            paths = [*listed["common_prefixes"], *(item["path"] for item in listed["objects"])]
            await self._check_paging(len(paths), max(paths, default=""))
        except (BaseError, OSError) as error:
            raise self._convert_error(error) from None
        return sorted(prefix.removeprefix(self._key("")) for prefix in listed["common_prefixes"])

    async def _check_paging(self, keys: int, last: str) -> None:
        """Raises StoreError if a listing of exactly one full page may be incomplete.

        If a store does not support ListObjectsV2, it sends no continuation token. The obstore library then assumes that
        the listing is complete. This method detects such a store by checking whether the store ignores the parameter
        `start-after`.
        """
        if keys != PAGE_KEYS or not isinstance(self._store, S3Store):
            return
        following = await anext(aiter(obstore.list(self._store, self._prefix, offset=last, chunk_size=1)), None)
        if following and following[0]["path"] < last:
            raise StoreError(
                f"{self.location}: the store does not support ListObjectsV2, so only the first {PAGE_KEYS} entries can "
                "be listed. Use a longer prefix, or specify the directory of a single backup"
            )

    async def delete(self, name: str) -> None:
        """In Azure, obstore sends a deletion as a batch of one, and does not retry a part of a successful batch."""
        for seconds in (*DELETE_RETRY_SECONDS, None):
            try:
                await obstore.delete_async(self._store, self._key(name))
                return
            except (BaseError, OSError) as error:
                parsed = _parse_error(error)
                if parsed.no_such_object:
                    return
                if seconds is None or not (parsed.is_batch_part and parsed.is_transient):
                    raise self._convert_error(error) from None
            await asyncio.sleep(seconds * random.uniform(0.5, 1.5))

    def _convert_error(self, error: Exception) -> StoreError:
        parsed = _parse_error(error)
        return (StoreUnavailable if parsed.is_transient else StoreError)(f"{self.location}: {parsed}")


class _Interruptible:
    """An iterator over chunks that fails as soon as it is interrupted, even while it waits for the next chunk.

    It records the size and the digest of the chunks that it has yielded.
    """

    def __init__(self, chunks: AsyncIterator[bytes]):
        self._chunks, self._interrupted = chunks, False
        self._reading: asyncio.Future[bytes] | None = None
        self.size, self.digest, self.is_exhausted = 0, hashlib.sha256(), False

    def interrupt(self) -> None:
        self._interrupted = True
        if self._reading is not None:
            self._reading.cancel()

    def __aiter__(self) -> _Interruptible:
        return self

    async def __anext__(self) -> bytes:
        if not self._interrupted:
            self._reading = asyncio.ensure_future(self._read())
            await asyncio.wait([self._reading])
            if not self._reading.cancelled():
                return self._reading.result()
        raise StoreError("the upload was interrupted")

    async def _read(self) -> bytes:
        try:
            chunk = await anext(self._chunks)
        except StopAsyncIteration:
            self.is_exhausted = True
            raise
        await asyncio.to_thread(self.digest.update, chunk)
        self.size += len(chunk)
        return chunk


@dataclass(frozen=True, slots=True)
class BucketError:
    """An error of S3 or Azure. `status` is 0 without an HTTP response, and `code` is empty without an XML body."""

    status: int
    code: str
    message: str
    method: str = ""
    is_batch_part: bool = False  # Azure deletes in batches. obstore keeps only the status and the text of a part.

    def __str__(self) -> str:
        if self.is_batch_part:
            return f"{self.method} failed (HTTP {self.status}): {self.message}"
        if not self.code:
            return self.message
        request = f"{self.method} failed with " if self.method else ""
        status = f" (HTTP {self.status})" if self.status else ""
        return f"{request}{self.code}{status}{f': {self.message}' if self.message else ''}"

    @property
    def no_such_object(self) -> bool:
        """True if this error means that the object is missing.

        The HTTP status 404 alone is not enough, because a missing bucket also causes a 404. Some servers also return
        404 for an unknown access key ID, and so can the service that issues tokens.
        """
        if "token request" in self.message:
            return False
        if self.is_batch_part:
            return self.status == 404 and self.message.endswith("The specified blob does not exist.")
        return self.status == 404 and self.code in ("", "NoSuchKey", "NotFound", "BlobNotFound")

    @property
    def is_transient(self) -> bool:
        return self.status in (0, 408, 429, 500, 502, 503, 504)

    def rejects(self, *feature: str) -> bool:
        """Returns True if this error suggests that the store does not support a request header.

        `feature` lists the lowercase words that an error message about that header would contain.
        """
        if self.status == 501 or self.code in ("NotImplemented", "InvalidArgument"):
            return True
        return self.status == 400 and any(word in f"{self.code} {self.message}".lower() for word in feature)


def _parse_error(error: Exception) -> BucketError:
    """Parses the text of obstore's exceptions, which have no structured fields."""
    text, _, debug = _OMITTED.sub("", str(error) or type(error).__name__).partition("\n\nDebug source:")
    if part := _BATCH_PART.search(text):
        return BucketError(int(part[2]), "", part[1], "DELETE", is_batch_part=True)
    status = _find_first_match(r"status code: (\d{3})", text)
    code = _find_first_match(r"<Code>(.*?)</Code>", text)
    message = html.unescape(_find_first_match(r"<Message>(.*?)</Message>", text))
    message = _AZURE_MESSAGES.get(code, message)
    if not code:  # Only the debug text contains the cause of a failed connection.
        cause = _find_first_match(r"(InvalidCertificate\(\s*\w+)", debug).replace("(", ": ") or _find_first_match(
            r'(?:message|error): "(.*?)"', debug
        )
        message = f"{text}: {cause}" if cause and cause not in text else text
    message = " ".join(message.split())[:MAX_ERROR_CHARACTERS]
    return BucketError(int(status or 0), code, message, _find_first_match(r"performing ([A-Z]+) ", text))


def _find_first_match(pattern: str, text: str) -> str:
    match = re.search(pattern, text, re.DOTALL)
    return match[1] if match else ""
