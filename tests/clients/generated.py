"""Uses the package `duet_api`, which openapi-python-client has generated, with the node in DUET_URLS."""

import importlib
import io
import os
import pkgutil

from duet_api import Client, models
from duet_api.api import default as routes
from duet_api.api.default import (
    get_keys,
    get_keys_by_key,
    post_batch,
    post_counters_by_key,
    post_maps_by_key,
    put_counters_by_key,
    put_keys_by_key,
    put_ns_by_namespace,
)
from duet_api.types import File

client = Client(os.environ["DUET_URLS"], raise_on_unexpected_status=True)

# Each operation of the document has its module.
paths = client.get_httpx_client().get("/v1/openapi.json").json()["paths"]
operations = {operation["operationId"] for path in paths.values() for operation in path.values()}
assert operations == {module.name for module in pkgutil.iter_modules(routes.__path__)}
for operation in operations:
    importlib.import_module(f"{routes.__name__}.{operation}")

# A put stores its bytes.
assert put_ns_by_namespace.sync("shop", client=client, body=models.Creation()).mode == models.Mode.STRONG
put_keys_by_key.sync("shop", "order/1", client=client, body=File(io.BytesIO(b"two coffees")))
assert get_keys_by_key.sync("shop", "order/1", client=client).payload.read() == b"two coffees"

# Additions return their sums.
put_counters_by_key.sync("shop", "tea", client=client, body=1)
assert post_counters_by_key.sync("shop", "tea", client=client, body=2) == "3"
assert post_maps_by_key.sync("shop", "cart", client=client, field="tea", body=2**60 + 1) == str(2**60 + 1)

# The stock suffices for one of two sales.
binary = models.Base64("/wA=")
sale = models.Batch(
    if_=[models.AtLeastPredicate(models.AtLeast(key="tea", number=2))],
    then=[models.AddStep(models.Add(key="tea", amount=-2)), models.PutStep(models.Put(key="order/2", value=binary))],
    else_=[models.GetCounterStep(models.GetCounter(key="tea"))],
)
assert post_batch.sync("shop", client=client, body=sale).held
refused = post_batch.sync("shop", client=client, body=sale)
assert not refused.held
assert refused.results[0].value == "1"

# Lists and errors have their types.
assert [entry.value for entry in get_keys.sync("shop", client=client, prefix="order/").entries] == ["two coffees", binary]
assert get_keys_by_key.sync("shop", "order/3", client=client).code == "not_found"
